import { assertEquals } from "@std/assert";
import type { FrontendParser } from "../wire/frontend_parser.ts";
import type { ScriptConnection } from "./exchange.ts";
import { describeSession } from "./statements.ts";

Deno.test("an unnamed statement that can't be described keeps its number of parameters, so that Bind finds it stale", () => {
  for (const [text, count] of [["fetch 2 from c", 0], ["select $2, $1", 2]] as const) {
    const frontend = { unnamed: `\0${text}\0\0\0`, hasFetched: true } as FrontendParser;
    const step = describeSession({} as ScriptConnection, [], frontend).next();
    assertEquals(step.done && step.value[0]?.types, `\0${String.fromCharCode(count)}${"\0\0\0\x11".repeat(count)}`);
  }
});
