/**
 * Checks that the router's work on a client's text is linear in its length, so that no client can stall it.
 *
 * An input is `[prefix, repeated part, suffix]`. `assertLinear()` repeats the middle part up to a given length and to
 * four times that, and compares the steps that the two texts take. `FRAGMENTS` are the SQL keywords that the router
 * looks for, and the punctuation and whitespace between them.
 *
 * @module
 */
import { assertLinear, FRAGMENTS, inputs, send, testReaders } from "./linear_time.ts";

/** The length of the shorter text, in characters. */
const SHORT_LENGTH = 150;
/** The type of PostgreSQL's simple Query message. */
const QUERY = "Q";

const DISTINCT_FRAGMENTS = [...new Set(FRAGMENTS)];
const FRAGMENT_PAIRS = DISTINCT_FRAGMENTS.flatMap((first) => DISTINCT_FRAGMENTS.map((second) => ({ first, second })));

/** The router scans only statements that contain one of its keywords, so this appends one in a comment. */
function scanQuery(sql: string): void {
  send(QUERY, `${sql} /* set */\0`);
}

// This registers a test for each parser of client input: queries, startup packets, TLS hellos, SCRAM messages and so
// on.
const RANDOM_INPUTS_PER_PARSER = 10_000;
testReaders(RANDOM_INPUTS_PER_PARSER);

// A regular expression backtracks only on its keyword followed by a long run. Random inputs rarely produce that, so the
// next three tests try every pair of fragments.
Deno.test("scanning a query takes linear time for a run of any two fragments", () => {
  for (const { first, second } of FRAGMENT_PAIRS) {
    assertLinear(scanQuery, ["", first + second, ""], SHORT_LENGTH);
  }
});

Deno.test("scanning a query takes linear time for any fragment followed by a run of another", () => {
  for (const { first, second } of FRAGMENT_PAIRS) {
    assertLinear(scanQuery, [first, second, ""], SHORT_LENGTH);
  }
});

Deno.test("scanning a query takes linear time for such a run after keywords that start further scans", () => {
  const keywords = "execute set_config pg_cancel_backend(";

  for (const { first, second } of FRAGMENT_PAIRS) {
    assertLinear(scanQuery, [keywords + first, second, ""], SHORT_LENGTH);
  }
});

Deno.test("scanning a query that arrives in pieces takes linear time", () => {
  const scanInPieces = (sql: string): void => send(QUERY, `${sql}\0`, { pieceBytes: 16_384 });
  const lengthOfSeveralPieces = 100_000;
  const randomInputCount = 30;

  for (const input of inputs(randomInputCount)) {
    assertLinear(scanInPieces, input, lengthOfSeveralPieces);
  }
});
