import { assertEquals } from "@std/assert";
import { SQL_FUNCTIONS, SQL_VIEWS } from "../../pg/sql/mod.ts";
import { BRIDGE_OPERATIONS } from "./execute_statement.ts";

/** What functions with a body of their own call. */
const CALLED_BY_BODIES = ["pgraft_execute", "pgraft_execute_wait"];

Deno.test("the bridge has an operation for every function and view, and none beside", () => {
  const wanted = new Set([
    ...CALLED_BY_BODIES,
    ...SQL_FUNCTIONS.flatMap(({ implementation }) => implementation.kind === "call" ? [implementation.operation] : []),
    ...SQL_VIEWS.map(({ operation }) => operation),
  ]);
  assertEquals([...wanted].sort(), [...BRIDGE_OPERATIONS.keys()].sort());
});
