import { assertEquals, assertThrows } from "@std/assert";
import { nullIfSystemError } from "./errors.ts";

/** Returns an ESRCH error, which reading the /proc file of a process that has exited fails with. */
async function provokeNoSuchProcess(): Promise<unknown> {
  const child = new Deno.Command("sleep", { args: ["60"] }).spawn();
  using stat = await Deno.open(`/proc/${child.pid}/stat`);
  child.kill();
  await child.status;
  return assertThrows(() => stat.readSync(new Uint8Array(1)));
}

Deno.test("nullIfSystemError() returns null for an errno for which Deno sets no code", async () => {
  const error = await provokeNoSuchProcess();

  assertEquals(nullIfSystemError(error), null);
});

Deno.test("nullIfSystemError() rethrows a programming error", () => {
  assertThrows(() => nullIfSystemError(new TypeError("x is not a function")), TypeError);
});
