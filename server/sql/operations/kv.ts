import {
  decodeKvResult,
  encodeKvOperation,
  type KvOperation,
  type KvResult,
} from "../../../raft/machines/mod.ts";
import {
  proposePart,
  raftStatus,
  readWithConsistency,
  requireMember,
} from "../../api/mod.ts";
import { type CallDeadline, Problem } from "../../request/mod.ts";
import { requireTextArgument } from "../arguments.ts";
import type { BridgeContext, BridgeOperation } from "../context.ts";
import { isoTime } from "../iso_time.ts";
import { proposeOptions } from "../require_leader.ts";
import type { BridgeArgument } from "../statement.ts";
import {
  encodeSqlText,
  formatTextOrHex,
  requireByteStringText,
} from "../text_encoding.ts";

/** How many keys a list has at most. */
const MAX_KEYS = 10_000;
/** All keys. */
const EVERYTHING = { key: "", rangeEnd: "\0" };

type Done = Exclude<KvResult, { type: "refused" }>;

async function change(
  context: BridgeContext,
  operation: KvOperation,
  end: CallDeadline,
): Promise<Done> {
  const { node } = context;
  requireMember(node);
  const options = proposeOptions(context, end);
  const data = encodeKvOperation(operation);
  const result = decodeKvResult(
    await proposePart(node, { part: "kv", once: null, data }, options),
  );
  if (result.type !== "refused") return result;
  const code = result.reason === "full" ? "busy" : "bad_request";
  throw new Problem(code, result.message);
}

/** Returns the key argument; null if it is NULL or empty. */
function keyOf(args: readonly BridgeArgument[]): string | null {
  const key = args[0] ?? null;
  return key === null || key === ""
    ? null
    : encodeSqlText(requireTextArgument(args, 0, "key"));
}

async function put(
  context: BridgeContext,
  args: readonly BridgeArgument[],
  end: CallDeadline,
): Promise<boolean> {
  const key = keyOf(args);
  if (key === null || (args[1] ?? null) === null) return false;
  const value = encodeSqlText(requireTextArgument(args, 1, "value"));
  const atMs = Date.now();
  const set = { type: "put", key, value, returnPrevious: false, atMs } as const;
  await change(context, set, end);
  context.keys.puts += 1;
  return true;
}

async function remove(
  context: BridgeContext,
  args: readonly BridgeArgument[],
  end: CallDeadline,
): Promise<boolean> {
  const key = keyOf(args);
  if (key === null) return false;
  const result = await change(context, {
    type: "delete",
    key,
    rangeEnd: "",
    returnPrevious: false,
  }, end);
  context.keys.deletes += 1;
  return result.type === "delete" && result.deleted > 0;
}

async function get(
  context: BridgeContext,
  args: readonly BridgeArgument[],
): Promise<string | null> {
  const key = keyOf(args);
  if (key === null) return null;
  const { node } = context;
  const record = await readWithConsistency(
    node,
    false,
    () => node.machine.kv.get(key),
  );
  context.keys.gets += 1;
  return record === null
    ? null
    : requireByteStringText(record.value, `The value of "${args[0]}"`);
}

async function exists(
  context: BridgeContext,
  args: readonly BridgeArgument[],
): Promise<boolean> {
  const key = keyOf(args);
  if (key === null) return false;
  const { node } = context;
  context.keys.gets += 1;
  return await readWithConsistency(
    node,
    false,
    () => node.machine.kv.get(key) !== null,
  );
}

function stats(context: BridgeContext): Record<string, number> {
  const { node, keys } = context;
  const { appliedIndex } = raftStatus(node);
  const count = node.machine.kv.size();
  return {
    num_entries: count,
    total_operations: keys.puts + keys.deletes + keys.gets,
    last_applied_index: appliedIndex,
    puts: keys.puts,
    deletes: keys.deletes,
    gets: keys.gets,
    active_entries: count,
    deleted_entries: 0,
  };
}

function listHere({ node }: BridgeContext): unknown {
  raftStatus(node);
  const { records } = node.machine.kv.list(EVERYTHING, { limit: MAX_KEYS });
  return records.map((record) => ({
    key: formatTextOrHex(record.key),
    value: formatTextOrHex(record.value),
    version: record.version,
    create_revision: record.createRevision,
    mod_revision: record.modRevision,
    created_at: timeOf(record.createdAtMs),
    updated_at: timeOf(record.updatedAtMs),
  }));
}

/** Null for a key that was written before keys had timestamps. */
function timeOf(atMs: number): string | null {
  return isoTime(atMs === 0 ? null : atMs);
}

/** The operations on the key-value store. */
export const KV_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_kv_put: put,
  pgraft_kv_get: get,
  pgraft_kv_delete: remove,
  pgraft_kv_exists: exists,
  pgraft_kv_list_keys: async ({ node }) => {
    const keys = await readWithConsistency(
      node,
      false,
      () => node.machine.kv.list(EVERYTHING, { limit: MAX_KEYS }).records,
    );
    return JSON.stringify(keys.map(({ key }) => formatTextOrHex(key)));
  },
  pgraft_kv_get_stats: (context) => [stats(context)],
  pgraft_kv_status: (context) => {
    const counts = stats(context);
    const status = counts.num_entries === 0 ? "EMPTY" : "HEALTHY";
    return [{ ...counts, status }];
  },
  pgraft_kv_compact: ({ node }) => {
    raftStatus(node);
    node.raft.takeSnapshot();
    return true;
  },
  pgraft_kv_reset: async (context, _args, end) => {
    await change(context, {
      type: "delete",
      ...EVERYTHING,
      returnPrevious: false,
    }, end);
    return true;
  },
  kv_status: listHere,
  kv: listHere,
  endpoint_hashkv: ({ node }) => {
    raftStatus(node);
    const { kv } = node.machine;
    return [{
      endpoint: node.apiAddress,
      hash: kv.digest(),
      hash_revision: kv.revision(),
    }];
  },
  snapshot_status: ({ node }) => {
    raftStatus(node);
    const { kv } = node.machine;
    return [{
      hash: kv.digest(),
      revision: kv.revision(),
      total_key: kv.size(),
      total_size: kv.sizeBytes(),
      version: node.version,
    }];
  },
};
