import { assertEquals, assertThrows } from "@std/assert";
import { Problem } from "../platform/http/problem.ts";
import { parseStatement } from "./statement.ts";

function call(operation: string, values: unknown): string {
  const json = JSON.stringify({ operation, arguments: values });
  return `CALL ${new TextEncoder().encode(json).toHex()}`;
}

const UNDERSTOOD: readonly (readonly [string, unknown])[] = [
  ["SET client_encoding TO 'LATIN1'", { kind: "set_encoding", encoding: "LATIN1" }],
  [call("x", ["ü", null, 1, false]), { kind: "call", operation: "x", arguments: ["ü", null, 1, false] }],
];

for (const [text, expected] of UNDERSTOOD) {
  Deno.test(`parseStatement() understands ${JSON.stringify(text)}`, () => {
    assertEquals<unknown>(parseStatement(text), expected);
  });
}

const REFUSED = [
  "",
  "SELECT pgraft_version()",
  "SET client_encoding TO 'x'; SELECT 1",
  "CALL 0",
  "CALL 00ff",
  "call 7b7d",
  call("x", ["1", [2]]),
  call("x", [1.5]),
  call("x", new Array(9).fill(0)),
  call("x", "y"),
];

for (const text of REFUSED) {
  Deno.test(`parseStatement() refuses ${JSON.stringify(text).slice(0, 60)}`, () => {
    assertThrows(() => parseStatement(text), Problem);
  });
}
