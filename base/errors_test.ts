import { assertEquals, assertThrows } from "@std/assert";
import { nullIfSystemError } from "./errors.ts";

Deno.test("nullIfSystemError() handles an errno for which Deno sets no code", async () => {
  const child = new Deno.Command("sleep", { args: ["60"] }).spawn();
  using stat = await Deno.open(`/proc/${child.pid}/stat`);
  child.kill();
  await child.status;

  // Reading the /proc file of a process that has exited fails with ESRCH.
  const noSuchProcess = assertThrows(() => stat.readSync(new Uint8Array(1)));
  assertEquals(nullIfSystemError(noSuchProcess), null);
});

Deno.test("nullIfSystemError() rethrows a programming error", () => {
  assertThrows(() => nullIfSystemError(new TypeError("x is not a function")), TypeError);
});
