import { isoTime } from "../../../base/mod.ts";
import { byteStringToBytes, textToByteString } from "../../../raft/node/mod.ts";
import { decodeKvResult, encodeKvOperation, type KvOperation, type KvResult } from "../../kv/operation.ts";
import type { ReplicatedLog } from "../../kv/replicated_log.ts";
import { appendToLog, KV, REPLICATED_LOG } from "../../kv/state.ts";
import { type CallDeadline, proposeLimitsFor } from "../../platform/http/call_deadline.ts";
import { Problem } from "../../platform/http/problem.ts";
import type { BridgeContext, BridgeOperation } from "./context.ts";
import {
  type BridgeArgument,
  decodeSqlText,
  formatTextOrHex,
  requireNumberArgument,
  requireText,
  requireTextArgument,
  SqlProblem,
} from "../statement.ts";

/** How many keys a list has at most. */
const MAX_KEYS = 10_000;
/** How many entries `pgraft_get_log()` returns at most, and how much data. The newest entry may exceed that. */
const MAX_LISTED = { entries: 100, bytes: 1024 * 1024 };
/** How long an entry is waited for. */
const COMMIT_WAIT_MS = 5000;
const INTEGER_MAX = 2 ** 31 - 1;

type Done = Exclude<KvResult, { type: "refused" }>;

async function change({ node }: BridgeContext, operation: KvOperation, deadline: CallDeadline): Promise<Done> {
  const data = encodeKvOperation(operation);
  const result = decodeKvResult(await node.proposer.propose(KV, data, proposeLimitsFor(deadline)));
  if (result.type !== "refused") return result;
  const code = result.reason === "full" ? "busy" : "bad_request";
  throw new Problem(code, result.message);
}

/** Returns the key argument; null if it is NULL or empty. */
function keyOf(args: readonly BridgeArgument[]): string | null {
  const key = args[0] ?? null;
  return key === null || key === "" ? null : textToByteString(requireTextArgument(args, 0, "key"));
}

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

function listHere({ node }: BridgeContext): unknown {
  node.status();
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
  pgraft_kv_put: async (context, args, end) => {
    const key = keyOf(args);
    if (key === null || (args[1] ?? null) === null) return false;
    const value = textToByteString(requireTextArgument(args, 1, "value"));
    const atMs = Date.now();
    const set = { type: "put", key, value, returnPrevious: false, atMs } as const;
    await change(context, set, end);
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
  pgraft_kv_delete: async (context, args, end) => {
    const key = keyOf(args);
    if (key === null) return false;
    const result = await change(context, { type: "delete", key }, end);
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
    const keys = await node.read(() => node.state(KV).list("", { limit: MAX_KEYS }).records);
    return JSON.stringify(keys.map(({ key }) => formatTextOrHex(key)));
  },
  pgraft_kv_get_stats: (context) => [stats(context)],
  pgraft_kv_status: (context) => {
    const counts = stats(context);
    const status = counts.num_entries === 0 ? "EMPTY" : "HEALTHY";
    return [{ ...counts, status }];
  },
  pgraft_kv_compact: ({ node }) => {
    node.status();
    node.raft.takeSnapshot();
    return true;
  },
  pgraft_kv_reset: async (context, _args, end) => {
    await change(context, { type: "delete_all" }, end);
    return true;
  },
  kv_status: listHere,
  kv: listHere,
  endpoint_hashkv: ({ node }) => {
    node.status();
    const kv = node.state(KV);
    return [{ endpoint: node.apiAddress, hash: kv.digest(), hash_revision: kv.revision() }];
  },
  snapshot_status: ({ node }) => {
    node.status();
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

interface Entry {
  readonly index: number;
  readonly term: number;
  readonly data: string;
}

async function append(context: BridgeContext, text: string, deadline: CallDeadline): Promise<true> {
  const { node } = context;
  try {
    node.requireMember();
    const options = proposeLimitsFor(deadline);
    await appendToLog(node, () => node.proposer.propose(REPLICATED_LOG, textToByteString(text), options));
  } catch (error) {
    context.counts.failedAppends += 1;
    throw error;
  }
  return true;
}

async function readEntry({ node }: BridgeContext, index: number): Promise<Entry> {
  const log = node.state(REPLICATED_LOG);
  const read = await node.read(() => ({
    entry: log.read(index),
    first: log.firstPosition(),
    last: log.lastPosition(),
  }));
  if (!read.entry) {
    throw new SqlProblem("P0002", `invalid log index ${index}: entries ${read.first} to ${read.last} are there`);
  }
  return { index, term: read.entry.term, data: requireText(byteStringToBytes(read.entry.data), `Entry ${index}`) };
}

/** Oldest first. `pgraft_read_log()` refuses data that is not text, so it is null here. */
function newestEntries(log: ReplicatedLog): object[] {
  const entries = [];
  let bytes = 0;
  for (let index = log.lastPosition(); entries.length < MAX_LISTED.entries; index--) {
    const entry = log.read(index);
    if (!entry) break;
    bytes += entry.data.length;
    if (entries.length > 0 && bytes > MAX_LISTED.bytes) break;
    entries.push({ index, term: entry.term, data: decodeSqlText(byteStringToBytes(entry.data)) });
  }
  return entries.reverse();
}

async function committed({ node }: BridgeContext, index: number): Promise<true> {
  node.requireMember();
  const log = node.state(REPLICATED_LOG);
  const never = new AbortController().signal;
  const isThere = await node.waitFor(() => log.lastPosition() >= index, COMMIT_WAIT_MS, never);
  if (isThere) return true;
  throw new SqlProblem("P0002", `invalid log index ${index}: the newest entry here is ${log.lastPosition()}`);
}

function positionOf(args: readonly BridgeArgument[]): number {
  return requireNumberArgument(args, 0, "index", { min: 1 });
}

/** The operations on the replicated log. */
export const LOG_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_append_log: (context, args, end) => append(context, requireTextArgument(args, 0, "data"), end),
  pgraft_log_append: async (context, args, end) => {
    const term = requireNumberArgument(args, 0, "term");
    const text = requireTextArgument(args, 1, "data");
    const { node } = context;
    // A follower may not have heard of the present term yet.
    const now = await node.read(() => node.status().term);
    if (term !== now) throw new Problem("conflict", `invalid term ${term}: the present one is ${now}`);
    return await append(context, text, end);
  },
  pgraft_read_log: async (context, args) => JSON.stringify(await readEntry(context, positionOf(args))),
  pgraft_log_get_entry: async (context, args) => {
    const { index, term, data } = await readEntry(context, positionOf(args));
    return `Index: ${index}, Term: ${term}, Timestamp: none, Data: ${data}, Committed: true, Applied: true`;
  },
  pgraft_commit_log: (context, args) => committed(context, positionOf(args)),
  pgraft_get_log: ({ node }) => {
    node.status();
    const log = node.state(REPLICATED_LOG);
    const last = log.lastPosition();
    return JSON.stringify({
      last_log_index: last,
      last_log_term: log.read(last)?.term ?? 0,
      commit_index: last,
      entries: newestEntries(log),
    });
  },
  pgraft_log_get_stats: ({ node, counts }) => {
    node.status();
    const log = node.state(REPLICATED_LOG);
    const last = log.lastPosition();
    return [{
      log_size: last - log.firstPosition() + 1,
      last_index: last,
      commit_index: last,
      last_applied: last,
      replicated: last,
      committed: last,
      applied: last,
      errors: counts.failedAppends,
    }];
  },
  pgraft_log_status: ({ node, counts }) => {
    const { commitIndex, lastIndex, appliedIndex } = node.status();
    const log = node.state(REPLICATED_LOG);
    const last = Math.min(log.lastPosition(), INTEGER_MAX);
    return [{
      node_id: node.id,
      log_size: last - log.firstPosition() + 1,
      last_index: last,
      commit_index: last,
      last_applied: last,
      replicated: commitIndex === lastIndex,
      committed: commitIndex === lastIndex,
      applied: appliedIndex === commitIndex,
      errors: counts.failedAppends,
    }];
  },
  // These views list SQL statements that were applied from the Raft log, which never contains any.
  applied_entries: () => [],
  log_index_mapping: () => [],
  pgraft_log_sync_with_leader: async ({ node }) => {
    node.requireMember();
    await node.raft.read(() => {});
    return true;
  },
};
