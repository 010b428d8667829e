/**
 * Locates a data directory's WAL in the tree of epochs.
 *
 * An epoch's grant records its parent epoch, and the LSN at which it forks from the parent. The history of an epoch is
 * its path to the root. Comparing a position with that path tells whether a node can follow, must be rewound, or has
 * WAL that must not be destroyed (R29, R38).
 *
 * ```text
 * epoch 1  ---A---+---B
 * epoch 2         +---C--->
 * ```
 *
 * WAL that ends at A or C is a prefix of the history of epoch 2. WAL that ends at B has diverged at the fork.
 *
 * @module
 */
import { type Lsn, present } from "../../base/mod.ts";
import type { Grant } from "./epoch.ts";
import { type DataDirId, type Epoch, isSameDataDir, type Position, type Timeline } from "./identifiers.ts";
import { type ClusterState, grantOf, newestGrant } from "./state.ts";

/** The `parent` of the root epoch. */
const NO_PARENT: Epoch = 0;

/** How a data directory's WAL relates to the history of an epoch (R29). */
type HistoryRelation =
  /** The data directory's WAL is a prefix of that history. */
  | { readonly kind: "prefix" }
  /** The data directory has diverged at `sinceLsn`, in the last shared epoch `from`. */
  | { readonly kind: "diverged"; readonly sinceLsn: Lsn; readonly from: Epoch }
  /** The kept grants do not reach back to the fork point. */
  | { readonly kind: "unknown" };

/**
 * Returns the position of a data directory that followed an epoch and whose WAL ends at `lsn`. WAL before the start of
 * an epoch belongs to its ancestors (R14). Timeline numbers may collide, so they are not used (T12, T27).
 */
export function positionOf(state: ClusterState, followed: Epoch, lsn: Lsn): Position {
  let epoch = followed;
  let ancestor = grantOf(state, epoch);
  while (ancestor && ancestor.parent !== NO_PARENT && lsn <= ancestor.startLsn) {
    epoch = ancestor.parent;
    ancestor = grantOf(state, epoch);
  }

  // The WAL may also belong to a later epoch: a standby whose agent is down keeps streaming from a primary that has
  // restarted on the same timeline (R42). Grants are ordered oldest first, so one pass follows several restarts.
  for (const grant of state.grants) {
    const isNext = grant.parent === epoch && lsn > grant.startLsn;
    if (isNext && continuesTimeline(state, grant)) epoch = grant.epoch;
  }
  return { epoch, lsn };
}

/** Whether an epoch continues its parent's timeline, because its winner restarts without recovery (R42). */
export function continuesTimeline(state: ClusterState, { parent, timeline }: Grant): boolean {
  return grantOf(state, parent)?.timeline === timeline;
}

/**
 * Whether a data directory is the last primary, with WAL of its own epoch at the end. No other may continue the
 * timeline (R42).
 */
export function mayContinueTimeline(state: ClusterState, dataDir: DataDirId, parent: Epoch): boolean {
  const last = newestGrant(state);
  return last?.epoch === parent && last.promoted && isSameDataDir(last.winner, dataDir);
}

/**
 * Orders positions, lowest first. The epoch takes precedence, so that an old primary's long tail of unacknowledged WAL
 * never outranks the commits of its successor (R14).
 */
export function comparePositions(a: Position, b: Position): number {
  return a.epoch - b.epoch || a.lsn - b.lsn;
}

/** Returns how WAL that ends at `position` relates to the history of `epoch`. */
export function relationTo(state: ClusterState, position: Position, epoch: Epoch): HistoryRelation {
  const forks = branchesOf(state, epoch);

  // Walk up to the newest epoch that both histories share.
  let shared = position;
  while (!forks.has(shared.epoch)) {
    const grant = grantOf(state, shared.epoch);
    if (!grant || grant.parent === NO_PARENT) return { kind: "unknown" };
    shared = { epoch: grant.parent, lsn: grant.startLsn };
  }

  const forkLsn = present(forks.get(shared.epoch), "the fork point");
  const isEpochInHistory = shared.epoch === position.epoch;
  if (isEpochInHistory && position.lsn <= forkLsn) return { kind: "prefix" };
  // The histories differ from the point at which the first of them left the shared epoch.
  return { kind: "diverged", sinceLsn: Math.min(shared.lsn, forkLsn), from: shared.epoch };
}

/**
 * Whether WAL on an older timeline of an epoch's history extends past the fork point of the next timeline. Streaming
 * can never continue from there.
 */
export function isBeyondBranch(state: ClusterState, epoch: Epoch, timeline: Timeline, lsn: Lsn): boolean {
  let next = grantOf(state, epoch);
  while (next && next.timeline !== timeline) {
    const parent = grantOf(state, next.parent);
    // The fork point is final only after the promotion.
    if (parent?.timeline === timeline) return next.promoted && lsn > next.startLsn;
    next = parent;
  }
  return false;
}

/**
 * Maps each epoch in the history of `epoch` to the LSN at which the next one forks from it. The map is ordered newest
 * first, and has at most `maxEpochs` entries. `epoch` itself has no end, so it maps to Infinity.
 */
export function branchesOf(state: ClusterState, epoch: Epoch, maxEpochs = Infinity): Map<Epoch, Lsn> {
  const limits = new Map<Epoch, Lsn>([[epoch, Infinity]]);
  let grant = grantOf(state, epoch);
  while (grant && grant.parent !== NO_PARENT && limits.size < maxEpochs) {
    limits.set(grant.parent, grant.startLsn);
    grant = grantOf(state, grant.parent);
  }
  return limits;
}

/** Whether a position lacks WAL that a quorum of standbys is known to have flushed (R38). */
export function isBelowFlushed({ flushed }: ClusterState, position: Position): boolean {
  return flushed !== null && comparePositions(position, flushed) < 0;
}

/**
 * Whether a data directory has complete records that the primary which wrote them no longer had at the failover. Only a
 * damaged disk explains that. They may have been acknowledged, and this may be their only copy (R38).
 */
export function holdsLostWal(state: ClusterState, position: Position, epoch: Epoch): boolean {
  let grant = grantOf(state, epoch);
  // Find the grant that forks from the position's epoch. If the primary lost that whole epoch, the history skips it.
  while (grant && grant.parent !== position.epoch) {
    if (grant.lostEpoch === position.epoch) return true;
    grant = grantOf(state, grant.parent);
  }
  // This proof means that the old primary's own WAL ended at or before the fork point.
  return grant?.proof === "primary" && position.lsn > grant.startLsn;
}

/**
 * Whether a data directory was the primary of its position's epoch, and has less of that epoch's WAL than a standby
 * had. Its tables may then have changes that no WAL describes (R38).
 */
export function hasLostOwnWal(state: ClusterState, dataDir: DataDirId, position: Position, epoch: Epoch): boolean {
  const forkLsn = branchesOf(state, epoch).get(position.epoch);
  // An epoch outside the history has no fork point that shows how much WAL was sent.
  if (forkLsn === undefined) return false;
  const wasPrimary = isSameDataDir(grantOf(state, position.epoch)?.winner, dataDir);
  return wasPrimary && position.epoch !== epoch &&
    position.lsn < forkLsn;
}

/** Whether WAL that a data directory has beyond the cluster's history may hold acknowledged commits (R38). */
export function mayBeAcknowledged(state: ClusterState, position: Position, epoch: Epoch): boolean {
  if (holdsLostWal(state, position, epoch)) return true;
  // A later primary was chosen without evidence that it had every acknowledged commit, as in a forced failover.
  return state.grants.some((grant) => grant.epoch > position.epoch && grant.proof === "none");
}
