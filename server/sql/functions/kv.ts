/**
 * The SQL functions and views of the key-value store. Functions that read keys are linearizable. Views and statistics
 * show this node's local state, so they also work without a quorum.
 *
 * @module
 */
import { isoTime } from "../../../base/mod.ts";
import { byteStringToBytes, textToByteString } from "../../../raft/node/mod.ts";
import { type KvSuccess, refusalProblem } from "../../kv/commit.ts";
import { decodeKvResult, encodeKvOperation, type KvOperation } from "../../kv/operation.ts";
import { KV } from "../../kv/state.ts";
import { type CallDeadline, proposeLimitsFor } from "../../platform/http/call_deadline.ts";
import { type BridgeArgument, requireTextArgument } from "./call.ts";
import type { BridgeContext, BridgeOperation } from "./context.ts";
import { formatTextOrHex, requireText } from "./text.ts";

/** A list of keys is truncated to this length, without an error. */
const MAX_KEYS = 10_000;

/** Commits an operation, and throws if the store refuses it. */
async function commit({ node }: BridgeContext, operation: KvOperation, deadline: CallDeadline): Promise<KvSuccess> {
  const data = encodeKvOperation(operation);
  const result = decodeKvResult(await node.proposer.propose(KV, data, proposeLimitsFor(deadline)));
  if (result.type === "refused") throw refusalProblem(result);
  return result;
}

/** Returns the key argument; null if it is NULL or empty, for which the functions return false or NULL. */
function keyOf(args: readonly BridgeArgument[]): string | null {
  const key = args[0] ?? null;
  return key === null || key === "" ? null : textToByteString(requireTextArgument(args, 0, "key"));
}

/** The operation counts cover only the SQL calls to this node since it started. */
function stats(context: BridgeContext): Record<string, number> {
  const { node, counts } = context;
  const { appliedIndex } = node.status();
  const count = node.state(KV).size();
  return {
    num_entries: count,
    total_operations: counts.puts + counts.deletes + counts.gets,
    last_applied_index: appliedIndex,
    puts: counts.puts,
    deletes: counts.deletes,
    gets: counts.gets,
    active_entries: count,
    deleted_entries: 0,
  };
}

function listLocalKeys({ node }: BridgeContext): unknown {
  node.requireJoined();
  const { records } = node.state(KV).list("", { limit: MAX_KEYS });
  return records.map((record) => ({
    key: formatTextOrHex(record.key),
    value: formatTextOrHex(record.value),
    version: record.version,
    create_revision: record.createRevision,
    mod_revision: record.modRevision,
    // A key that was written before keys had timestamps has 0.
    created_at: isoTime(record.createdAtMs || null),
    updated_at: isoTime(record.updatedAtMs || null),
  }));
}

/** The operations on the key-value store. */
export const KV_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_kv_put: async (context, args, deadline) => {
    const key = keyOf(args);
    const hasValue = args[1] !== undefined && args[1] !== null;
    if (key === null || !hasValue) return false;
    const value = textToByteString(requireTextArgument(args, 1, "value"));
    await commit(context, { type: "put", key, value, returnPrevious: false, atMs: Date.now() }, deadline);
    context.counts.puts += 1;
    return true;
  },
  pgraft_kv_get: async (context, args) => {
    const key = keyOf(args);
    if (key === null) return null;
    const { node } = context;
    const record = await node.read(() => node.state(KV).get(key));
    context.counts.gets += 1;
    return record === null ? null : requireText(byteStringToBytes(record.value), `The value of "${args[0]}"`);
  },
  pgraft_kv_delete: async (context, args, deadline) => {
    const key = keyOf(args);
    if (key === null) return false;
    const result = await commit(context, { type: "delete", key }, deadline);
    context.counts.deletes += 1;
    return result.type === "delete" && result.deleted > 0;
  },
  pgraft_kv_exists: async (context, args) => {
    const key = keyOf(args);
    if (key === null) return false;
    const { node } = context;
    context.counts.gets += 1;
    return await node.read(() => node.state(KV).get(key) !== null);
  },
  pgraft_kv_list_keys: async ({ node }) => {
    const records = await node.read(() => node.state(KV).list("", { limit: MAX_KEYS }).records);
    return JSON.stringify(records.map(({ key }) => formatTextOrHex(key)));
  },
  pgraft_kv_get_stats: (context) => [stats(context)],
  pgraft_kv_status: (context) => {
    const counts = stats(context);
    const status = counts.num_entries === 0 ? "EMPTY" : "HEALTHY";
    return [{ ...counts, status }];
  },
  pgraft_kv_compact: ({ node }) => {
    node.requireJoined();
    node.raft.takeSnapshot();
    return true;
  },
  pgraft_kv_reset: async (context, _args, deadline) => {
    await commit(context, { type: "delete_all" }, deadline);
    return true;
  },
  kv_status: listLocalKeys,
  kv: listLocalKeys,
  endpoint_hashkv: ({ node }) => {
    node.requireJoined();
    const kv = node.state(KV);
    return [{ endpoint: node.apiAddress, hash: kv.digest(), hash_revision: kv.revision() }];
  },
  snapshot_status: ({ node }) => {
    node.requireJoined();
    const kv = node.state(KV);
    return [{
      hash: kv.digest(),
      revision: kv.revision(),
      total_key: kv.size(),
      total_size: kv.sizeBytes(),
      version: node.version,
    }];
  },
};
