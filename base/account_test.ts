import { assertEquals } from "@std/assert";
import { currentUserAndGroup, findAccount, findGroup } from "./processes.ts";

Deno.test("findAccount() knows users by name and number, and nobody else", () => {
  const root = findAccount("root");
  assertEquals([root?.uid, root?.gid, root?.home], [0, 0, "/root"]);
  assertEquals(findAccount(0), root);
  assertEquals(findAccount("no-such-user"), null);
});

Deno.test("findGroup() knows groups by name, and no others", () => {
  assertEquals([findGroup("root"), findGroup("no-such-group")], [0, null]);
  assertEquals(findGroup("daemon"), findAccount("daemon")?.gid);
});

Deno.test("currentUserAndGroup() says who runs this", async () => {
  const ask = async (flag: string): Promise<string> => {
    const { stdout } = await new Deno.Command("id", { args: [flag, "-n"] }).output();
    return new TextDecoder().decode(stdout).trim();
  };
  assertEquals(currentUserAndGroup(), { user: await ask("-u"), group: await ask("-g") });
});
