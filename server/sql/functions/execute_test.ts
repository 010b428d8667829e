import { assertEquals } from "@std/assert";
import { SQL_FUNCTIONS, SQL_VIEWS } from "../../../pg/sql/mod.ts";
import { contextBeforeBootstrap } from "../../../tests/kits/server/sql/bridge_kit.ts";
import { NO_CALL_DEADLINE } from "../../platform/http/call_deadline.ts";
import { BRIDGE_OPERATIONS, executeCall } from "./execute.ts";

Deno.test("the bridge has exactly one operation for each SQL function and view", () => {
  const wanted = new Set([
    ...SQL_FUNCTIONS.flatMap(({ implementation }) => implementation.kind === "call" ? [implementation.operation] : []),
    ...SQL_VIEWS.map(({ operation }) => operation),
  ]);

  assertEquals([...wanted].sort(), [...BRIDGE_OPERATIONS.keys()].sort());
});

Deno.test("pgraft_get_queue_status() lists pending calls, and shows the arguments only of data changes", async () => {
  const context = await contextBeforeBootstrap();
  context.pending.add({ kind: "call", operation: "pgraft_kv_put", arguments: ["color", "blue"] });
  context.pending.add({ kind: "call", operation: "pgraft_switchover", arguments: [2] });

  const call = { kind: "call", operation: "pgraft_get_queue_status", arguments: [] } as const;
  const { rows }: { rows: { log_data: unknown }[] } = JSON.parse(await executeCall(context, call, NO_CALL_DEADLINE));

  assertEquals(rows.map((row) => row.log_data), ["color, blue", null]);
});
