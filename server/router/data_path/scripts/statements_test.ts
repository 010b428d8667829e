// Before it moves a session to another server, the router has the old one describe the session's prepared statements.
// Describing a FETCH can crash PostgreSQL, so after one, the router guesses the parameter types of the unnamed
// statement. Their count must be right, or the client's next Bind would fail with a misleading error.
import { assert, assertEquals } from "@std/assert";
import type { FrontendParser } from "../wire/frontend_parser.ts";
import type { ScriptConnection } from "./exchange.ts";
import { describeSession } from "./statements.ts";

/** The 32-bit OID of bytea (17), which accepts a parameter in either format. */
const BYTEA = "\0\0\0\x11";

/** Returns the types for this unnamed statement: a 16-bit count, followed by an OID for each parameter. */
function guessedTypesOf(sql: string): unknown {
  // The body of a Parse message, with an empty name and no declared types.
  const frontend = { unnamed: `\0${sql}\0\0\0`, hasFetched: true } as FrontendParser;
  // Without named statements nothing is sent to the server, so the generator ends in its first step.
  const unusedServer = {} as ScriptConnection;
  const step = describeSession(unusedServer, [], frontend).next();
  assert(step.done);
  return step.value[0]?.types;
}

Deno.test("describeSession() guesses no types for a statement without parameters", () => {
  assertEquals(guessedTypesOf("fetch 2 from c"), "\0\0");
});

Deno.test("describeSession() guesses bytea for each parameter up to the highest", () => {
  assertEquals(guessedTypesOf("select $2, $1"), `\0\x02${BYTEA}${BYTEA}`);
});
