import { assertEquals, assertThrows } from "@std/assert";
import { Problem } from "../platform/http/problem.ts";
import { parseStatement } from "./statement.ts";

/** The statement that an SQL function sends to the bridge: CALL, and the call's JSON in hex. */
function call(operation: string, values: unknown): string {
  const json = JSON.stringify({ operation, arguments: values });
  return `CALL ${new TextEncoder().encode(json).toHex()}`;
}

const VALID: readonly (readonly [string, unknown])[] = [
  ["SET client_encoding TO 'LATIN1'", { kind: "set_encoding", encoding: "LATIN1" }],
  [call("x", ["ü", null, 1, false]), { kind: "call", operation: "x", arguments: ["ü", null, 1, false] }],
];

for (const [text, expected] of VALID) {
  Deno.test(`parseStatement() parses ${JSON.stringify(text)}`, () => {
    assertEquals<unknown>(parseStatement(text), expected);
  });
}

const INVALID = [
  "",
  "SELECT pgraft_version()",
  "SET client_encoding TO 'x'; SELECT 1",
  // Not the hex of a JSON call.
  "CALL 0",
  "CALL 00ff",
  "call 7b7d",
  // A nested array, a fraction, too many arguments, and arguments that are not an array.
  call("x", ["1", [2]]),
  call("x", [1.5]),
  call("x", new Array(9).fill(0)),
  call("x", "y"),
];

for (const text of INVALID) {
  Deno.test(`parseStatement() rejects ${JSON.stringify(text).slice(0, 60)}`, () => {
    assertThrows(() => parseStatement(text), Problem);
  });
}
