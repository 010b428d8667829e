import { assertEquals } from "@std/assert";
import { currentUserAndGroup, findAccount, findGroup } from "./accounts.ts";

/** Runs the `id` program, and returns what it prints. */
async function runId(...args: string[]): Promise<string> {
  const { stdout } = await new Deno.Command("id", { args }).output();
  return new TextDecoder().decode(stdout).trim();
}

Deno.test("findAccount() finds a user by name", () => {
  const root = findAccount("root");

  assertEquals(root?.uid, 0);
  assertEquals(root?.gid, 0);
  assertEquals(root?.home, "/root");
});

Deno.test("findAccount() finds a user by uid", () => {
  assertEquals(findAccount(0), findAccount("root"));
});

Deno.test("findAccount() returns null for an unknown user", () => {
  assertEquals(findAccount("no-such-user"), null);
});

Deno.test("findGroup() returns the gid of a group", () => {
  assertEquals(findGroup("root"), 0);
  // This gid varies by distribution, but it is that of the user with the same name.
  assertEquals(findGroup("daemon"), findAccount("daemon")?.gid);
});

Deno.test("findGroup() returns null for an unknown group", () => {
  assertEquals(findGroup("no-such-group"), null);
});

Deno.test("currentUserAndGroup() agrees with the id program", async () => {
  const user = await runId("-u", "-n");
  const group = await runId("-g", "-n");

  assertEquals(currentUserAndGroup(), { user, group });
});
