/**
 * pgraft's SQL functions and views call the node through a socket, the bridge. Each names one of its operations.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { SQL_FUNCTIONS, SQL_VIEWS } from "../../../pg/sql/mod.ts";
import { contextBeforeBootstrap } from "../../../tests/kits/server/sql/bridge_kit.ts";
import { NO_CALL_DEADLINE } from "../../platform/http/call_deadline.ts";
import type { BridgeContext } from "./context.ts";
import { BRIDGE_OPERATIONS, executeCall } from "./execute.ts";

Deno.test("the bridge has exactly the operations that the SQL functions and views call", () => {
  const ofFunctions = SQL_FUNCTIONS.flatMap(({ implementation }) =>
    implementation.kind === "call" ? [implementation.operation] : []
  );
  const ofViews = SQL_VIEWS.map(({ operation }) => operation);
  const called = new Set([...ofFunctions, ...ofViews]);

  assertEquals([...BRIDGE_OPERATIONS.keys()].sort(), [...called].sort());
});

/** Returns the column `log_data` of pgraft_get_queue_status(), which has a row for each pending call. */
async function queuedLogData(context: BridgeContext): Promise<unknown[]> {
  const call = { kind: "call", operation: "pgraft_get_queue_status", arguments: [] } as const;
  const { rows }: { rows: { log_data: unknown }[] } = JSON.parse(await executeCall(context, call, NO_CALL_DEADLINE));
  return rows.map((row) => row.log_data);
}

Deno.test("pgraft_get_queue_status() shows the arguments of a pending data change", async () => {
  const context = await contextBeforeBootstrap();

  context.pending.add({ kind: "call", operation: "pgraft_kv_put", arguments: ["color", "blue"] });

  assertEquals(await queuedLogData(context), ["color, blue"]);
});

Deno.test("pgraft_get_queue_status() lists any other pending call without its arguments", async () => {
  const context = await contextBeforeBootstrap();
  context.pending.add({ kind: "call", operation: "pgraft_kv_put", arguments: ["color", "blue"] });

  context.pending.add({ kind: "call", operation: "pgraft_switchover", arguments: [2] });

  assertEquals(await queuedLogData(context), ["color, blue", null]);
});
