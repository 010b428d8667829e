/**
 * Validates the arguments of the public interface, and converts them for the core. A caller's mistake becomes a
 * `RaftError` here, instead of breaking an invariant later and stopping the node.
 *
 * @module
 */
import { MIN_HEARTBEATS } from "../../base/mod.ts";
import {
  type CoreOptions,
  DEFAULT_CORE_OPTIONS,
  encodeConfiguration,
  type Entry,
  type Member,
  type NodeId,
} from "../core/mod.ts";
import { RaftError, type RaftErrorCode } from "../errors.ts";
import { RAFT_OPERATION_KINDS, type RaftOperation } from "../ports.ts";
import { COMMAND_HEADER_BYTES } from "./session_command.ts";
import type { NewMember, RaftClusterConfig } from "./types.ts";

const MAX_ID = 1000;
/** The trailing entries kept for lagging followers, as a multiple of the snapshot distance. */
const TRAILING_RATIO = 1;
/** The most trailing entries kept while a member receives a snapshot, as a multiple of the snapshot distance. */
const MAX_TRAILING_RATIO = 10;
/** Two entries of this size and all other uncommitted entries must fit into one write of any store. */
const MAX_ENTRY_SIZE_BYTES = 32 << 20;
export const DEFAULT_SNAPSHOT_DISTANCE = 10_000;

/** Throws a {@linkcode RaftError} for a caller's mistake. */
export function check(condition: boolean, message: string, code: RaftErrorCode = "bad_call"): asserts condition {
  if (!condition) throw new RaftError(code, message);
}

export function checkId(id: NodeId, code: RaftErrorCode): void {
  check(
    Number.isInteger(id) && id >= 1 && id <= MAX_ID,
    `Invalid member ID ${id}: must be an integer from 1 to ${MAX_ID}`,
    code,
  );
}

/** Validates a member's ID and its incarnation, the identity of its data directory. Throws with the given code. */
export function checkMember({ id, incarnation }: Pick<NewMember, "id" | "incarnation">, code: RaftErrorCode): void {
  checkId(id, code);
  check(
    Number.isSafeInteger(incarnation) && incarnation > 0,
    `Incarnation ${incarnation} of member ${id} is invalid; use the one that its initialize() returns`,
    code,
  );
}

/** Checked before forwarding, because the transport may be unable to carry an oversized operation to the leader. */
export function checkOperation({ kind, data }: RaftOperation, maxBytes: number): void {
  if (!RAFT_OPERATION_KINDS.includes(kind)) {
    throw new RaftError(
      "bad_call",
      `Unknown operation kind "${kind}"; valid kinds: ${RAFT_OPERATION_KINDS.join(", ")}`,
    );
  }
  if (data.length > maxBytes) {
    throw new RaftError(
      "too_large",
      `An operation of ${data.length} bytes exceeds the limit of ${maxBytes} bytes; split it, or raise the limit`,
    );
  }
}

/** Returns a new cluster's first entry. All initial members write the same one, so it needs no election. */
export function bootstrapEntry(initialMembers: readonly NewMember[], self: NodeId): Entry {
  const ids = new Set<NodeId>();
  const members: Member[] = [];
  for (const { id, incarnation, role = "voter", address, key } of initialMembers) {
    checkMember({ id, incarnation }, "bad_call");
    check(!ids.has(id), `Duplicate member ID ${id}`);
    ids.add(id);
    const member = { id, incarnation, role, promoteTo: null, address };
    members.push(key === undefined ? member : { ...member, key });
  }
  // Every member must write the same bytes, in whatever order it was given the list.
  members.sort((a, b) => a.id - b.id);
  check(ids.has(self), `Node ${self} is not among the initial members; add it`);
  check(members.some(({ role }) => role !== "learner"), "At least one initial member must be a voter");
  return { index: 1, term: 1, kind: "configuration", data: encodeConfiguration({ members }) };
}

/** Validates a cluster's settings, and derives the core's options from them. */
export function coreOptionsOf({
  clusterId,
  heartbeatIntervalMs = DEFAULT_CORE_OPTIONS.heartbeatIntervalMs,
  electionTimeoutMs = DEFAULT_CORE_OPTIONS.electionTimeoutMs,
  maxEntrySizeBytes = DEFAULT_CORE_OPTIONS.maxEntryBytes,
  snapshotDistance = DEFAULT_SNAPSHOT_DISTANCE,
}: RaftClusterConfig): CoreOptions {
  check(heartbeatIntervalMs > 0, `heartbeatIntervalMs ${heartbeatIntervalMs} must be above 0`);
  check(
    heartbeatIntervalMs * MIN_HEARTBEATS <= electionTimeoutMs,
    `electionTimeoutMs ${electionTimeoutMs} must be at least ${MIN_HEARTBEATS} times ` +
      `heartbeatIntervalMs ${heartbeatIntervalMs}`,
  );
  check(
    maxEntrySizeBytes >= 1 && maxEntrySizeBytes <= MAX_ENTRY_SIZE_BYTES,
    `maxEntrySizeBytes ${maxEntrySizeBytes} must be from 1 to ${MAX_ENTRY_SIZE_BYTES}`,
  );
  check(
    Number.isInteger(snapshotDistance) && snapshotDistance >= 0,
    `snapshotDistance ${snapshotDistance} must be a non-negative integer (0 disables automatic snapshots)`,
  );
  check(clusterId !== "", "The cluster ID must not be empty");

  return {
    ...DEFAULT_CORE_OPTIONS,
    heartbeatIntervalMs,
    electionTimeoutMs,
    maxEntryBytes: maxEntrySizeBytes + COMMAND_HEADER_BYTES,
    maxUncommittedBytes: Math.max(DEFAULT_CORE_OPTIONS.maxUncommittedBytes, 2 * maxEntrySizeBytes),
    diskStallTimeoutMs: 2 * electionTimeoutMs,
    snapshotRetryMs: electionTimeoutMs,
    trailingEntries: snapshotDistance * TRAILING_RATIO,
    maxTrailingEntries: snapshotDistance * MAX_TRAILING_RATIO,
  };
}
