import { assertEquals } from "@std/assert";
import { SQL_FUNCTIONS, SQL_VIEWS } from "../../../pg/sql/mod.ts";
import { contextBeforeBootstrap } from "../../../tests/kits/server/sql/bridge_kit.ts";
import { NO_CALL_DEADLINE } from "../../platform/http/call_deadline.ts";
import { BRIDGE_OPERATIONS, executeCall } from "./execute.ts";

Deno.test("the bridge has an operation for every function and view, and none beside", () => {
  const wanted = new Set([
    ...SQL_FUNCTIONS.flatMap(({ implementation }) => implementation.kind === "call" ? [implementation.operation] : []),
    ...SQL_VIEWS.map(({ operation }) => operation),
  ]);
  assertEquals([...wanted].sort(), [...BRIDGE_OPERATIONS.keys()].sort());
});

Deno.test("the queue status lists pending calls, with the data of keys and entries", async () => {
  const context = await contextBeforeBootstrap();
  context.pending.add({ kind: "call", operation: "pgraft_kv_put", arguments: ["color", "blue"] });
  context.pending.add({ kind: "call", operation: "pgraft_switchover", arguments: [2] });
  const call = { kind: "call", operation: "pgraft_get_queue_status", arguments: [] } as const;
  const { rows }: { rows: { log_data: unknown }[] } = JSON.parse(await executeCall(context, call, NO_CALL_DEADLINE));
  assertEquals(rows.map((row) => row.log_data), ["color, blue", null]);
});
