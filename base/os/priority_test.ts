import { assertEquals, assertMatch, assertThrows } from "@std/assert";
import { getPriority } from "node:os";
import { type CommandLine, inNewSession } from "./subprocess.ts";
import { normalNice, resetPriority, setNice } from "./priority.ts";

/** Runs the command, which must be `nice`, and returns the nice value that it prints. */
function niceOf({ program, args }: CommandLine): number {
  const { stdout } = new Deno.Command(program, { args: [...args] }).outputSync();
  return Number(new TextDecoder().decode(stdout));
}

const PLAIN: CommandLine = { program: "nice", args: [] };

Deno.test("inNewSession() starts a child at normal priority, and the parent keeps its own", () => {
  const error = setNice(-3);

  if (error !== null) {
    // Without the privilege to raise priority, setNice() returns the error and changes nothing.
    assertMatch(error, /EACCES|EPERM|permi/i);
    assertEquals(niceOf(inNewSession("nice", [])), Math.max(normalNice(), getPriority(0)));
    return;
  }
  try {
    assertEquals(niceOf(PLAIN), -3);
    assertEquals(niceOf(inNewSession("nice", [])), 0);
    assertThrows(() => inNewSession("/no/such/program", []), Deno.errors.NotFound);
    assertEquals(getPriority(0), -3);
  } finally {
    resetPriority();
  }

  assertEquals(getPriority(0), 0);
});

Deno.test("setNice() returns the error for a thread that does not exist", () => {
  assertMatch(setNice(5, 0x3fffffff) ?? "", /ESRCH|no such process/i);
});
