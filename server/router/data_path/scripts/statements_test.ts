import { assertEquals } from "@std/assert";
import type { FrontendParser } from "../wire/frontend_parser.ts";
import type { ScriptConnection } from "./exchange.ts";
import { describeSession } from "./statements.ts";

Deno.test("describeSession() keeps the parameter count of an unnamed statement that it cannot describe", () => {
  // A later Bind needs the right count to find that the statement is stale.
  for (const [text, count] of [["fetch 2 from c", 0], ["select $2, $1", 2]] as const) {
    const frontend = { unnamed: `\0${text}\0\0\0`, hasFetched: true } as FrontendParser;
    const step = describeSession({} as ScriptConnection, [], frontend).next();

    // A 16-bit count, followed by the OID of bytea (17) for each parameter.
    const expectedTypes = `\0${String.fromCharCode(count)}${"\0\0\0\x11".repeat(count)}`;
    assertEquals(step.done && step.value[0]?.types, expectedTypes);
  }
});
