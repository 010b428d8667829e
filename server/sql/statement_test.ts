/**
 * pgraft's SQL functions call the node through a socket that speaks PostgreSQL's protocol. It understands only two
 * statements: a call, and the SET with which a client announces its encoding.
 *
 * @module
 */
import { assertEquals, assertThrows } from "@std/assert";
import { Problem } from "../platform/http/problem.ts";
import { parseStatement } from "./statement.ts";

const MAX_ARGUMENTS = 8;

function hexOf(text: string): string {
  return new TextEncoder().encode(text).toHex();
}

/** The statement that calls pgraft_test: CALL, and the call's JSON in hex. */
function callWith(values: unknown): string {
  return `CALL ${hexOf(JSON.stringify({ operation: "pgraft_test", arguments: values }))}`;
}

Deno.test("parseStatement() parses SET client_encoding", () => {
  const statement = parseStatement("SET client_encoding TO 'LATIN1'");

  assertEquals<unknown>(statement, { kind: "set_encoding", encoding: "LATIN1" });
});

Deno.test("parseStatement() parses a call with each type of argument", () => {
  const statement = parseStatement(callWith(["ü", null, 1, false]));

  assertEquals(statement, { kind: "call", operation: "pgraft_test", arguments: ["ü", null, 1, false] });
});

const INVALID_STATEMENTS = {
  "an empty statement": "",
  "ordinary SQL": "SELECT pgraft_version()",
  "a second statement after SET": "SET client_encoding TO 'x'; SELECT 1",
  "a call with an odd number of hex digits": "CALL 0",
  "a call that is not JSON": "CALL 00ff",
  "a lowercase call of an empty object": `call ${hexOf("{}")}`,
  "an array as an argument": callWith(["1", [2]]),
  "a fraction as an argument": callWith([1.5]),
  "too many arguments": callWith(new Array(MAX_ARGUMENTS + 1).fill(0)),
  "arguments that are not an array": callWith("y"),
};

for (const [name, text] of Object.entries(INVALID_STATEMENTS)) {
  Deno.test(`parseStatement() rejects ${name}`, () => {
    assertThrows(() => parseStatement(text), Problem);
  });
}
