/**
 * `pgraft_get_queue_status()`. The original extension queued commands for its worker. Nothing is queued now, so it
 * lists the changes that were requested through SQL on this node and are in progress.
 *
 * @module
 */
import type { BridgeCall } from "./call.ts";
import type { BridgeOperation } from "./context.ts";

/** The values of `command_type` in the queue status. */
const COMMAND_TYPE = { addNode: 1, removeNode: 2, append: 3, put: 4, delete: 5, other: 6 };

const COMMAND_TYPES: ReadonlyMap<string, number> = new Map([
  ["pgraft_add_node", COMMAND_TYPE.addNode],
  ["pgraft_remove_node", COMMAND_TYPE.removeNode],
  ["pgraft_append_log", COMMAND_TYPE.append],
  ["pgraft_log_append", COMMAND_TYPE.append],
  ["pgraft_kv_put", COMMAND_TYPE.put],
  ["pgraft_kv_delete", COMMAND_TYPE.delete],
]);

/** Describes a change in progress, as a row of `pgraft_get_queue_status()`. */
function queueRow(call: BridgeCall, index: number): Record<string, unknown> {
  const values = call.arguments;
  const type = COMMAND_TYPES.get(call.operation) ?? COMMAND_TYPE.other;
  const row = { cmd_position: index + 1, command_type: type, node_id: null, address: null, port: null, log_data: null };
  switch (type) {
    case COMMAND_TYPE.addNode:
    case COMMAND_TYPE.removeNode:
      // The arguments are (node_id), (peer, node_id) or (node_id, address, port), so the ID is always the first number.
      return {
        ...row,
        node_id: values.find((value) => typeof value === "number") ?? null,
        address: values.find((value) => typeof value === "string") ?? null,
        port: values.length === 3 ? values[2] : null,
      };
    case COMMAND_TYPE.other:
      return row;
    default:
      return { ...row, log_data: values.map(String).join(", ") };
  }
}

export const QUEUE_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_get_queue_status: ({ pending }) => [...pending].map(queueRow),
};
