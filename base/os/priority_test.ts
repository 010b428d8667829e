// A node raises the priority of its main thread, which its child processes must not inherit. A lower nice value is a
// higher priority, and 0 is normal. Raising it needs a privilege, so which tests run depends on the user.
// `inNewSession()` returns the command line with which a node starts a child.

import { assertEquals, assertMatch, assertThrows } from "@std/assert";
import { getPriority } from "node:os";
import { type CommandLine, inNewSession } from "./subprocess.ts";
import { normalNice, resetPriority, setNice } from "./priority.ts";

const RAISED_NICE = -3;
/** Linux allows no thread ID above 2 ** 22. */
const MISSING_THREAD_ID = 0x3fffffff;

/** Runs a command line that ends in `nice`, which prints its own nice value if it has no arguments. */
function readChildNice({ program, args }: CommandLine): number {
  const { stdout } = new Deno.Command(program, { args: [...args] }).outputSync();
  return Number(new TextDecoder().decode(stdout));
}

/** Tries to raise the priority of this thread, until the result is disposed of. */
function raisePriority(): Disposable & { readonly error: string | null } {
  return { error: setNice(RAISED_NICE), [Symbol.dispose]: resetPriority };
}

function mayRaisePriority(): boolean {
  using attempt = raisePriority();
  return attempt.error === null;
}

Deno.test("setNice() returns the error for a thread that does not exist", () => {
  const loweredNice = 5; // Lowering the priority needs no privilege.

  const error = setNice(loweredNice, MISSING_THREAD_ID);

  assertMatch(error ?? "", /ESRCH|no such process/i);
});

Deno.test("inNewSession() throws for a missing program", () => {
  assertThrows(() => inNewSession("/no/such/program", []), Deno.errors.NotFound);
});

// Only one group can apply to a user. The other is not defined, because a skipped test fails in CI.
if (mayRaisePriority()) {
  Deno.test("setNice() raises the priority, which an ordinary child inherits", () => {
    using _raised = raisePriority();

    assertEquals(readChildNice({ program: "nice", args: [] }), RAISED_NICE);
  });

  Deno.test("resetPriority() returns to normal priority", () => {
    setNice(RAISED_NICE);

    resetPriority();

    assertEquals(getPriority(), 0);
  });

  Deno.test("inNewSession() returns only the child to normal priority", () => {
    using _raised = raisePriority();

    const childNice = readChildNice(inNewSession("nice", []));

    assertEquals(childNice, 0);
    assertEquals(getPriority(), RAISED_NICE);
  });
} else {
  Deno.test("setNice() returns the error if it may not raise the priority", () => {
    const error = setNice(RAISED_NICE);

    assertMatch(error ?? "", /EACCES|EPERM|permi/i);
  });

  Deno.test("inNewSession() starts the child of an ordinary parent at normalNice()", () => {
    const childNice = readChildNice(inNewSession("nice", []));

    // normalNice() is 0, or the lowest priority in a container. If the tests run lower, the child inherits that.
    assertEquals(childNice, Math.max(normalNice(), getPriority()));
  });
}
