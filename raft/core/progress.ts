import type { Index, NodeId, SnapshotMeta } from "./types.ts";

/** How a leader sends to a follower. */
export type ProgressState =
  /** Looks for the last matching entry: one append at a time. */
  | { readonly kind: "probe"; sent: boolean }
  /** Pipelines: appends are sent before earlier ones are acknowledged. */
  | { readonly kind: "replicate" }
  /** Sends a snapshot; `waiting` while a chunk is on its way, `isUnreadable` once one could not be read. */
  | {
    readonly kind: "snapshot";
    readonly snapshot: SnapshotMeta;
    offset: number;
    waiting: boolean;
    isUnreadable: boolean;
    sentAtMs: number;
  };

/** An unacknowledged append. */
export interface Inflight {
  readonly lastIndex: Index;
  readonly bytes: number;
}

/** The leader's replication state for one member. */
export interface Progress {
  readonly id: NodeId;
  /** The highest index known to be durable on the member. */
  match: Index;
  /** The next index to send. */
  next: Index;
  state: ProgressState;
  /** The highest commit index sent to the member. */
  sentCommit: Index;
  /** Until when the member is notified of commits at once, because it forwards proposals or reads. */
  waitingUntilMs: number;
  /** Until when entries are batched for the next append; Infinity if none are waiting. */
  batchDueMs: number;
  /** When the member last responded in this term. */
  lastContactMs: number;
  /** The highest read round that the member acknowledged. */
  ackedRound: number;
  /** When the member was last probed for a lost append. */
  probedAtMs: number;
  /** Whether the transport reports the member's process as gone. */
  gone: boolean;
  readonly inflight: Inflight[];
  inflightBytes: number;
}

/** Creates a new leader's initial state for a member (paper, figure 2). */
export function createProgress(id: NodeId, next: Index, nowMs: number): Progress {
  return {
    id,
    match: 0,
    next,
    state: { kind: "probe", sent: false },
    sentCommit: 0,
    waitingUntilMs: -Infinity,
    batchDueMs: Infinity,
    lastContactMs: nowMs,
    ackedRound: 0,
    probedAtMs: nowMs,
    gone: false,
    inflight: [],
    inflightBytes: 0,
  };
}

/** Goes back to one append at a time, starting after the match index. */
export function becomeProbe(progress: Progress): void {
  progress.next = progress.match + 1;
  progress.state = { kind: "probe", sent: false };
  clearInflight(progress);
}

/** Starts pipelining after the match index. */
export function becomeReplicate(progress: Progress): void {
  progress.next = progress.match + 1;
  progress.state = { kind: "replicate" };
  clearInflight(progress);
}

/** Suspends appends until the member has installed a snapshot. */
export function becomeSnapshot(progress: Progress, snapshot: SnapshotMeta): void {
  progress.state = { kind: "snapshot", snapshot, offset: 0, waiting: false, isUnreadable: false, sentAtMs: 0 };
  clearInflight(progress);
}

/** Records a sent append. */
export function addInflight(progress: Progress, lastIndex: Index, bytes: number): void {
  progress.inflight.push({ lastIndex, bytes });
  progress.inflightBytes += bytes;
}

/** Records that the member has all entries up to `index`. Returns whether the match index advanced. */
export function recordAck(progress: Progress, index: Index): boolean {
  let answered = 0;
  for (const sent of progress.inflight) {
    if (sent.lastIndex > index) break;
    progress.inflightBytes -= sent.bytes;
    answered++;
  }
  if (answered > 0) progress.inflight.splice(0, answered);
  if (index <= progress.match) return false;
  progress.match = index;
  progress.next = Math.max(progress.next, index + 1);
  return true;
}

/** Frees one in-flight slot, so that a lost response cannot stall replication forever. */
export function freeOneInflight(progress: Progress): void {
  const first = progress.inflight.shift();
  if (first) progress.inflightBytes -= first.bytes;
}

/**
 * Records that the append after `rejected` did not match; the next append starts after `hint`. Returns false if the
 * rejection is stale.
 */
export function recordRejection(progress: Progress, rejected: Index, hint: Index): boolean {
  if (progress.state.kind === "snapshot") return false;
  if (progress.state.kind === "replicate") {
    if (rejected <= progress.match) return false;
    becomeProbe(progress);
    return true;
  }
  if (progress.next - 1 !== rejected) return false;
  // The member lacks an entry that it has acknowledged, so its disk was rolled back. Otherwise it would never catch up.
  if (rejected <= progress.match) progress.match = progress.sentCommit = 0;
  progress.next = Math.max(Math.min(rejected, hint + 1), progress.match + 1, 1);
  progress.state.sent = false;
  return true;
}

function clearInflight(progress: Progress): void {
  progress.inflight.length = 0;
  progress.inflightBytes = 0;
  // Only a pipelining follower batches. A deadline left in the past would wake the leader in a busy loop.
  progress.batchDueMs = Infinity;
}
