import type { Lsn, Result } from "../../base/mod.ts";
import { branchesOf, comparePositions, positionOf } from "./lineage.ts";
import { grantOf } from "./rules.ts";
import type { ArchiveComparison, ArchiveFinding, ClusterState, MemberPosition, Timeline } from "./state.ts";

/** The timelines that lead to the archive's newest, oldest first. */
type ArchivedTimelines = readonly { readonly timeline: Timeline; readonly beginLsn: Lsn }[];

/** What a target holds of the cluster's archive. */
export interface ArchiveReach {
  /** The newest history; empty if nothing is archived yet. */
  readonly history: ArchivedTimelines;
  /** The WAL of that history without holes, oldest first. */
  readonly stretches: readonly { readonly startLsn: Lsn; readonly endLsn: Lsn; readonly atMs: number }[];
  /** The highest timeline of that history, or of WAL that no history places. */
  readonly timeline: Timeline;
  /** The ID of a later archive that the cluster, or a copy of it, has started. */
  readonly successor: string | null;
}

/** A primary that came after the archive's last has left that history here. What lies beyond was given up then. */
function forkOfLaterPrimary(state: ClusterState, history: ArchivedTimelines): Lsn {
  const newest = state.grants.findLast(({ promoted }) => promoted);
  if (!newest || newest.timeline <= (history.at(-1)?.timeline ?? 0)) return Infinity;
  for (const [epoch, forkLsn] of branchesOf(state, newest.epoch)) {
    const at = history.findIndex(({ timeline }) => timeline === grantOf(state, epoch)?.timeline);
    if (at >= 0) return Math.min(forkLsn, history[at + 1]?.beginLsn ?? Infinity);
  }
  return 0;
}

/** After a recovery without the archive, the log and the archive may mean different timelines by one number (T27). */
function hasOtherTimeline(state: ClusterState, history: ArchivedTimelines): boolean {
  return history.some(({ timeline, beginLsn }) => {
    const grant = state.grants.find((one) => one.timeline === timeline);
    return grant?.promoted && grantOf(state, grant.parent) && grant.startLsn !== beginLsn;
  });
}

function compare(
  state: ClusterState,
  { history: whole, stretches, timeline }: ArchiveReach,
  survivors: readonly MemberPosition[],
): ArchiveComparison {
  if (timeline > (whole.at(-1)?.timeline ?? 0)) return { kind: "history_lost", timeline };
  const limitLsn = forkOfLaterPrimary(state, whole);
  const last = stretches.findLast(({ startLsn }) => startLsn < limitLsn);
  if (!last) return { kind: "empty" };
  const endLsn = Math.min(last.endLsn, limitLsn);
  const history = whole.filter(({ beginLsn }) => beginLsn < endLsn);
  const reach = { endLsn, atMs: last.atMs };
  // The log of a node that was down lacks the latest timelines, or their promotion.
  const grant = state.grants.findLast((one) => one.promoted && one.timeline === history.at(-1)?.timeline);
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
  const isAhead = successor !== null || comparison.kind !== "empty" && comparison.kind !== "held";
  return { comparison, successor, outcome: isAhead ? outcomeOfLoss : "passed", timeline, isAhead };
}
