import { assertEquals } from "@std/assert";
import { currentUserAndGroup, findAccount, findGroup } from "./accounts.ts";

Deno.test("findAccount() finds users by name and uid, and returns null for unknown ones", () => {
  const root = findAccount("root");
  assertEquals([root?.uid, root?.gid, root?.home], [0, 0, "/root"]);
  assertEquals(findAccount(0), root);
  assertEquals(findAccount("no-such-user"), null);
});

Deno.test("findGroup() finds groups by name, and returns null for unknown ones", () => {
  assertEquals([findGroup("root"), findGroup("no-such-group")], [0, null]);
  assertEquals(findGroup("daemon"), findAccount("daemon")?.gid);
});

Deno.test("currentUserAndGroup() returns this process's user and group", async () => {
  const runId = async (flag: string): Promise<string> => {
    const { stdout } = await new Deno.Command("id", { args: [flag, "-n"] }).output();
    return new TextDecoder().decode(stdout).trim();
  };
  assertEquals(currentUserAndGroup(), { user: await runId("-u"), group: await runId("-g") });
});
