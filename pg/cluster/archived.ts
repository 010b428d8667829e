/**
 * Compares the WAL archive with the surviving nodes before a forced failover or a recovery (R43). If the most advanced
 * nodes are lost, the archive may be the only place that still has their commits.
 *
 * @module
 */
import type { Lsn, Result } from "../../base/mod.ts";
import type { ArchiveComparison, ArchiveFinding } from "./epoch.ts";
import type { MemberPosition, Timeline } from "./identifiers.ts";
import { branchesOf, comparePositions, positionOf } from "./lineage.ts";
import { type ClusterState, grantOf } from "./state.ts";

/** The timelines that lead to the archive's newest, oldest first. */
type ArchivedTimelines = readonly { readonly timeline: Timeline; readonly beginLsn: Lsn }[];

/** What a backup repository holds of the cluster's archive. */
export interface ArchiveReach {
  /** The newest history; empty if nothing is archived yet. */
  readonly history: ArchivedTimelines;
  /** The WAL of that history without holes, oldest first. */
  readonly stretches: readonly { readonly startLsn: Lsn; readonly endLsn: Lsn; readonly atMs: number }[];
  /** The highest timeline of that history, or of WAL that belongs to no known history. */
  readonly timeline: Timeline;
  /** The ID of a later archive that the cluster, or a copy of it, has started. */
  readonly successor: string | null;
}

/** The last timeline of a history. An empty history has 0, which is below every real timeline. */
function newestTimeline(history: ArchivedTimelines): Timeline {
  return history.at(-1)?.timeline ?? 0;
}

/**
 * The LSN at which a later primary forked from the archive's history; infinite if none did. Archived WAL beyond it was
 * already abandoned, and does not count.
 */
function forkOfLaterPrimary(state: ClusterState, history: ArchivedTimelines): Lsn {
  const newest = state.grants.findLast(({ promoted }) => promoted);
  if (!newest || newest.timeline <= newestTimeline(history)) return Infinity;

  // Walk back through the primary's ancestors, to the newest timeline that the archive has too.
  for (const [epoch, forkLsn] of branchesOf(state, newest.epoch)) {
    const index = history.findIndex(({ timeline }) => timeline === grantOf(state, epoch)?.timeline);
    if (index < 0) continue;
    // The histories diverge where the first of them leaves that timeline.
    const next = history[index + 1];
    return next ? Math.min(forkLsn, next.beginLsn) : forkLsn;
  }
  // The histories share no timeline, so none of the archived WAL counts.
  return 0;
}

/**
 * Whether a timeline begins at different LSNs in the archive and in the grants. After a recovery without the archive,
 * the log and the archive may mean different timelines by one number.
 */
function hasOtherTimeline(state: ClusterState, history: ArchivedTimelines): boolean {
  return history.some(({ timeline, beginLsn }) => {
    const grant = state.grants.find((candidate) => candidate.timeline === timeline);
    // Only a completed promotion from a known parent gives a fork point to compare.
    if (!grant?.promoted || !grantOf(state, grant.parent)) return false;
    return grant.startLsn !== beginLsn;
  });
}

/** Compares the end of the archived WAL with the most advanced survivor. */
function compare(
  state: ClusterState,
  archive: ArchiveReach,
  survivors: readonly MemberPosition[],
): ArchiveComparison {
  const { stretches, timeline } = archive;
  // WAL on a timeline without a history can't be compared with any node's position.
  if (timeline > newestTimeline(archive.history)) return { kind: "history_lost", timeline };

  const limitLsn = forkOfLaterPrimary(state, archive.history);
  const last = stretches.findLast(({ startLsn }) => startLsn < limitLsn);
  if (!last) return { kind: "empty" };

  const endLsn = Math.min(last.endLsn, limitLsn);
  const history = archive.history.filter(({ beginLsn }) => beginLsn < endLsn);
  const reach = { endLsn, atMs: last.atMs };

  // The log of a node that was down lacks the latest timelines, or their promotion.
  const grant = state.grants.findLast((candidate) =>
    candidate.promoted && candidate.timeline === history.at(-1)?.timeline
  );
  if (!grant || hasOtherTimeline(state, history)) return { kind: "unknown_timeline", ...reach };

  const [survivor] = survivors.toSorted((a, b) => comparePositions(b.position, a.position));
  if (!survivor) return { kind: "no_survivor", ...reach };
  const isHeld = comparePositions(survivor.position, positionOf(state, grant.epoch, endLsn)) >= 0;
  return { kind: isHeld ? "held" : "ahead", survivor, ...reach };
}

/**
 * Compares the archive with the surviving data directories (R43). The outcome is `refused` if the archive may have
 * commits that they lack, unless the operator accepts that loss with `skipArchive`.
 *
 * @param read What the repository holds, or why it can't be read.
 */
export function findInArchive(
  state: ClusterState,
  read: Result<ArchiveReach>,
  survivors: readonly MemberPosition[],
  skipArchive: boolean,
): ArchiveFinding {
  const outcomeOfLoss = skipArchive ? "skipped" : "refused";
  if (!read.ok) {
    return {
      comparison: { kind: "unreadable", text: read.reason },
      outcome: outcomeOfLoss,
      timeline: 0,
      isAhead: false,
    };
  }

  const { timeline, successor } = read.value;
  const comparison = compare(state, read.value, survivors);
  const isHeldBySurvivor = comparison.kind === "empty" || comparison.kind === "held";
  // A later archive may have commits that this comparison has not seen.
  const isAhead = successor !== null || !isHeldBySurvivor;
  return { comparison, successor, outcome: isAhead ? outcomeOfLoss : "passed", timeline, isAhead };
}
