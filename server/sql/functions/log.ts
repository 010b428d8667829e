/**
 * The SQL functions and views of the applications' replicated log. An entry appears in that log only when it is
 * committed and applied, so the columns for the last, committed and applied index are equal.
 *
 * An index here is a position in that log, starting at 1. It is not an index of the Raft log, which has other entries
 * as well.
 *
 * @module
 */
import { byteStringToBytes, textToByteString } from "../../../raft/node/mod.ts";
import type { ReplicatedLog } from "../../kv/replicated_log.ts";
import { appendToLog, REPLICATED_LOG } from "../../kv/state.ts";
import { type CallDeadline, proposeLimitsFor } from "../../platform/http/call_deadline.ts";
import { Problem } from "../../platform/http/problem.ts";
import { type BridgeArgument, requireNumberArgument, requireTextArgument } from "./call.ts";
import type { BridgeContext, BridgeOperation } from "./context.ts";
import { SqlProblem } from "./errors.ts";
import { decodeSqlText, requireText } from "./text.ts";

/** How many entries `pgraft_get_log()` returns at most, and how much data. The newest entry may exceed that. */
const MAX_LISTED = { entries: 100, bytes: 1024 * 1024 };
/** How long `pgraft_commit_log()` waits for an entry. */
const COMMIT_WAIT_MS = 5000;
/** The largest value of an SQL `integer` column. */
const INTEGER_MAX = 2 ** 31 - 1;
/** The SQLSTATE for an index that is not in the log. */
const NO_DATA_FOUND = "P0002";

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
  const { entry, first, last } = await node.read(() => ({
    entry: log.read(index),
    first: log.firstPosition(),
    last: log.lastPosition(),
  }));
  if (!entry) {
    throw new SqlProblem(NO_DATA_FOUND, `invalid log index ${index}: available entries are ${first} to ${last}`);
  }
  return { index, term: entry.term, data: requireText(byteStringToBytes(entry.data), `Entry ${index}`) };
}

/** Returns the newest entries, oldest first. Data that is not valid text becomes null. */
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

/** Raft commits entries automatically, so `pgraft_commit_log()` only waits until this node has the entry. */
async function waitForCommit({ node }: BridgeContext, index: number): Promise<true> {
  node.requireMember();
  const log = node.state(REPLICATED_LOG);
  const neverAborted = new AbortController().signal;
  const isCommitted = await node.waitFor(() => log.lastPosition() >= index, COMMIT_WAIT_MS, neverAborted);
  if (isCommitted) return true;
  throw new SqlProblem(
    NO_DATA_FOUND,
    `invalid log index ${index}: the latest entry on this node is ${log.lastPosition()}`,
  );
}

function indexArgument(args: readonly BridgeArgument[]): number {
  return requireNumberArgument(args, 0, "index", { min: 1 });
}

/** The operations on the replicated log. */
export const LOG_OPERATIONS: Readonly<Record<string, BridgeOperation>> = {
  pgraft_append_log: (context, args, deadline) => append(context, requireTextArgument(args, 0, "data"), deadline),
  pgraft_log_append: async (context, args, deadline) => {
    const term = requireNumberArgument(args, 0, "term");
    const text = requireTextArgument(args, 1, "data");
    const { node } = context;
    // A follower may not have heard of the present term yet.
    const currentTerm = await node.read(() => node.status().term);
    if (term !== currentTerm) throw new Problem("conflict", `invalid term ${term}: the current term is ${currentTerm}`);
    return await append(context, text, deadline);
  },
  pgraft_read_log: async (context, args) => JSON.stringify(await readEntry(context, indexArgument(args))),
  pgraft_log_get_entry: async (context, args) => {
    const { index, term, data } = await readEntry(context, indexArgument(args));
    return `Index: ${index}, Term: ${term}, Timestamp: none, Data: ${data}, Committed: true, Applied: true`;
  },
  pgraft_commit_log: (context, args) => waitForCommit(context, indexArgument(args)),
  pgraft_get_log: ({ node }) => {
    node.requireJoined();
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
    node.requireJoined();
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
      // These three flags describe this node's Raft log.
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
    // A linearizable read returns once this node has applied all that the leader had committed.
    await node.raft.read(() => {});
    return true;
  },
};
