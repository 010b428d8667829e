import { assertLinear, FRAGMENTS, inputs, send, testReaders } from "./linear_time.ts";

testReaders(10_000);

/** A pattern that backtracks needs its word, and then a run of one or two fragments. Chance rarely finds both. */
Deno.test("the work for a query grows no faster than its text, with any word before a run of any two fragments", () => {
  const read = (text: string): void => send("Q", `${text} /* set */\0`);
  for (const first of new Set(FRAGMENTS)) {
    for (const second of new Set(FRAGMENTS)) {
      assertLinear(read, ["", first + second, ""], 150);
      for (const start of ["", "execute set_config pg_cancel_backend("]) {
        assertLinear(read, [start + first, second, ""], 150);
      }
    }
  }
});

Deno.test("the work for a statement that is searched piece by piece grows no faster than its text", () => {
  for (const input of inputs(30)) {
    assertLinear((text) => send("Q", `${text}\0`, { pieceBytes: 16_384 }), input, 100_000);
  }
});
