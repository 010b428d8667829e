/**
 * Checks that the router's work on a client's SQL is linear in its length. `assertLinear()` takes an input as `[prefix,
 * repeated part, suffix]` and a size, and compares the steps for a short and a long text.
 *
 * @module
 */
import { assertLinear, FRAGMENTS, inputs, send, testReaders } from "./linear_time.ts";

// Registers one test for each parser, with this many generated inputs.
testReaders(10_000);

/** A regular expression backtracks only on its keyword followed by a long run, which random inputs rarely produce. */
Deno.test("scanning a query takes linear time for every fragment followed by a run of any two", () => {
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

Deno.test("scanning a statement that arrives in pieces takes linear time", () => {
  for (const input of inputs(30)) {
    assertLinear((text) => send("Q", `${text}\0`, { pieceBytes: 16_384 }), input, 100_000);
  }
});
