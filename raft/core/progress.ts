/**
 * What a leader knows about each follower's log, and the flow control that follows from it.
 *
 * @module
 */
import type { Index, NodeId, SnapshotMeta } from "./types.ts";

/**
 * How a leader sends to a follower. A follower starts in `probe`, moves to `replicate` at its first acknowledgement,
 * and falls back at a rejection. It enters `snapshot` when the entry that it needs next has been compacted.
 *
 * ```text
 * probe ------ acknowledged -----> replicate ---- rejected, or peer down ----> probe
 * probe or replicate ---- next entry compacted ----> snapshot
 * snapshot --- installed --------> replicate
 * snapshot --- abandoned --------> probe
 * ```
 */
export type ProgressState =
  /** The last matching entry is unknown. An append may well be rejected, so only one is `sent` at a time. */
  | { readonly kind: "probe"; sent: boolean }
  /** The logs match. Appends are pipelined, and `next` advances without waiting for acknowledgements. */
  | { readonly kind: "replicate" }
  /** A snapshot is being sent, one chunk at a time. No appends are sent. */
  | {
    readonly kind: "snapshot";
    readonly snapshot: SnapshotMeta;
    /** The offset of the current chunk. */
    offset: number;
    /** Whether that chunk has been requested from the disk or sent. */
    waiting: boolean;
    /** Whether reading it failed. The next retry then starts over with the newest snapshot. */
    isUnreadable: boolean;
    /** When the chunk was last requested, or its read failed. The retry timeout counts from here. */
    sentAtMs: number;
  };

/** An unacknowledged append. */
export interface Inflight {
  readonly lastIndex: Index;
  readonly bytes: number;
}

/**
 * The leader's replication state for one member. While appends are pipelined, the entries up to `match` are
 * acknowledged, those between `match` and `next` are in flight, and the rest are unsent.
 */
export interface Progress {
  readonly id: NodeId;
  /** The highest index known to be durable on the member and equal to the leader's entry. */
  match: Index;
  /** The next index to send; always above `match`. */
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
  /** The highest heartbeat round that the member acknowledged. Rounds confirm reads; see `reads.ts`. */
  ackedRound: number;
  /** When the member was last probed for a lost append. */
  probedAtMs: number;
  /** Whether the transport reports the member's process as down. */
  gone: boolean;
  /** The unacknowledged appends, oldest first. Empty unless the state is `replicate`. */
  readonly inflight: Inflight[];
  /** The total size of `inflight`. Change both only through the functions of this module. */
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
  let acknowledged = 0;
  for (const sent of progress.inflight) {
    if (sent.lastIndex > index) break;
    progress.inflightBytes -= sent.bytes;
    acknowledged++;
  }
  if (acknowledged > 0) progress.inflight.splice(0, acknowledged);

  // Responses can be reordered, and an old one must not move `match` back.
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
  // No appends are sent during a snapshot transfer, so the rejected one predates it.
  if (progress.state.kind === "snapshot") return false;
  if (progress.state.kind === "replicate") {
    // A later acknowledgement has overtaken this rejection.
    if (rejected <= progress.match) return false;
    // The logs match up to `match`, so an append after it was lost. Resume from there; the hint is not needed.
    becomeProbe(progress);
    return true;
  }

  // Only the response to the current probe counts.
  if (progress.next - 1 !== rejected) return false;
  if (rejected <= progress.match) {
    // The member lacks an entry that it has acknowledged, so its disk was rolled back. Unless the leader forgets what
    // it knew, the member can never catch up.
    progress.match = 0;
    progress.sentCommit = 0;
  }
  // Go back at least one entry, and further if the hint allows, but not into the part that is known to match.
  const suggested = Math.min(rejected, hint + 1);
  progress.next = Math.max(suggested, progress.match + 1, 1);
  progress.state.sent = false;
  return true;
}

function clearInflight(progress: Progress): void {
  progress.inflight.length = 0;
  progress.inflightBytes = 0;
  // Only a pipelining follower batches. A deadline left in the past would wake the leader in a busy loop.
  progress.batchDueMs = Infinity;
}
