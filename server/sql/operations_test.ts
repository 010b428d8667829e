import { assertEquals } from "@std/assert";
import { SQL_FUNCTIONS, SQL_VIEWS } from "../../pg/sql/mod.ts";
import { contextBeforeBootstrap } from "../../tests/kits/server/sql/bridge_kit.ts";
import { NO_CALL_DEADLINE } from "../platform/http/call_deadline.ts";
import { BRIDGE_OPERATIONS, executeCall } from "./execute_statement.ts";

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

Deno.test("the queue's status shows the data of keys and entries, and no statement with its password", async () => {
  const context = await contextBeforeBootstrap();
  context.pending.add({ operation: "pgraft_kv_put", arguments: ["color", "blue"] });
  context.pending.add({ operation: "pgraft_execute", arguments: ["alter role a password 'p'", "custom", "db", "a"] });
  const call = { kind: "call", operation: "pgraft_get_queue_status", arguments: [] } as const;
  const { rows }: { rows: { log_data: unknown }[] } = JSON.parse(await executeCall(context, call, NO_CALL_DEADLINE));
  assertEquals(rows.map((row) => row.log_data), ["color, blue", null]);
});
