import type { Lsn, Result } from "../../base/mod.ts";
import { branchesOf, comparePositions, positionOf, relationTo } from "./lineage.ts";
import { grantOf, newestEpoch } from "./rules.ts";
import type {
  ArchiveComparison,
  ArchivedTimelines,
  ArchiveFinding,
  ArchiveReplay,
  ArchiveVerdict,
  AttemptKind,
  ClusterState,
  Copy,
  Epoch,
  Grant,
  MemberId,
  MemberPosition,
  Position,
  ReplayObstacle,
  Timeline,
} from "./types.ts";

/** The winner of an epoch that is known only from the archive. */
const NOBODY: Copy = { id: 0, incarnation: 0 };

/** What a target holds of the cluster's archive. */
export interface ArchiveReach {
  /** The newest history; empty if nothing is archived yet. */
  readonly history: ArchivedTimelines;
  /** The WAL of that history without holes, oldest first. */
  readonly stretches: readonly { readonly startLsn: Lsn; readonly endLsn: Lsn; readonly atMs: number }[];
  /** The highest timeline of that history, or of WAL that no history places. */
  readonly timeline: Timeline;
  /** The highest of all branches, if that is higher. */
  readonly highestTimeline?: Timeline;
  /** What else the operator must know of the archive. */
  readonly warning?: string;
}

/** The replay that an attempt waits for (R43). */
export function archiveReplayOf(attempt: AttemptKind): ArchiveReplay | null {
  return attempt.kind === "forced" ? attempt.archive?.replay ?? null : null;
}

/**
 * Gives each timeline of the archive a grant. The log of a node that was down lacks the latest ones, or their
 * promotion. With them, positions, timeline numbers and rejoins need no special case (R43).
 */
export function withArchivedTimelines(state: ClusterState, history: ArchivedTimelines, freeEpoch: Epoch): ClusterState {
  let { grants } = state;
  let previous: Grant | undefined;
  for (const { timeline, beginLsn: startLsn } of history) {
    const known = grants.findLast((one) => one.timeline === timeline);
    if (known?.promoted || !previous) {
      previous = known;
      continue;
    }
    const parent: Epoch = positionOf({ ...state, grants }, previous.epoch, startLsn).epoch;
    const base = known ?? { epoch: freeEpoch++, winner: NOBODY, timeline, proof: "none" as const };
    previous = { ...base, parent, startLsn, promoted: true };
    grants = known ? grants.with(grants.indexOf(known), previous) : [...grants, previous];
  }
  return { ...state, grants };
}

/** Where a replay ends. Its timelines must have grants. */
export function archivedEnd(state: ClusterState, { history, endLsn }: Omit<ArchiveReplay, "member">): Position {
  const grant = state.grants.findLast(({ timeline }) => timeline === history.at(-1)?.timeline);
  return positionOf(state, grant?.epoch ?? 0, endLsn);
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
  target: MemberId | null,
): readonly [ArchiveComparison, ArchiveReplay?] {
  if (timeline > (whole.at(-1)?.timeline ?? 0)) return [{ kind: "history_lost", timeline }];
  const limitLsn = forkOfLaterPrimary(state, whole);
  const last = stretches.findLast(({ startLsn }) => startLsn < limitLsn);
  if (!last) return [{ kind: "empty" }];
  const endLsn = Math.min(last.endLsn, limitLsn);
  const history = whole.filter(({ beginLsn }) => beginLsn < endLsn);
  const known = withArchivedTimelines(state, history, newestEpoch(state) + 1);
  const end = archivedEnd(known, { history, endLsn });
  const reach = { endLsn, atMs: last.atMs };
  if (end.epoch === 0 || hasOtherTimeline(state, history)) return [{ kind: "other_history", ...reach }];
  const holder = survivors.find(({ position }) => comparePositions(position, end) >= 0);
  if (holder) return [{ kind: "held", survivor: holder, ...reach }];

  // A primary that has less than it archived has a damaged disk, so any other copy is better (R38).
  const rankOf = ({ id, position }: MemberPosition): number =>
    id === target ? 2 : Number(grantOf(state, position.epoch)?.winner.id !== id);
  const ranked = survivors.toSorted((a, b) => rankOf(b) - rankOf(a) || comparePositions(b.position, a.position));
  const obstacles: ReplayObstacle[] = [];
  for (const survivor of ranked) {
    const relation = relationTo(known, survivor.position, end.epoch);
    if (relation.kind === "unknown") obstacles.push({ ...survivor, kind: "too_old", lsn: 0 });
    else if (relation.kind === "diverged") obstacles.push({ ...survivor, kind: "diverged", lsn: relation.sinceLsn });
    else if (last.startLsn > survivor.position.lsn) obstacles.push({ ...survivor, kind: "hole", lsn: last.startLsn });
    else return [{ kind: "ahead", survivor, ...reach }, { member: survivor.id, history, endLsn }];
  }
  return [{ kind: "unreplayable", obstacles, ...reach }];
}

/** An operator's wish to force an attempt. */
interface ForcedRequest {
  readonly target: MemberId | null;
  readonly skipArchive: boolean;
}

/**
 * Compares the archive with the surviving copies (R43). Returns a refusal if it may have commits that can't be
 * replayed, and the operator has not given them up.
 *
 * @param read What the target holds, or why it can't be read.
 */
export function findInArchive(
  state: ClusterState,
  read: Result<ArchiveReach>,
  survivors: readonly MemberPosition[],
  { target, skipArchive }: ForcedRequest,
): ArchiveFinding | { readonly refusal: ArchiveVerdict } {
  if (!read.ok) {
    const comparison = { kind: "unreadable", text: read.reason } as const;
    return skipArchive
      ? { verdict: { comparison, outcome: "skipped" }, timeline: 0, isAhead: false, replay: null }
      : { refusal: { comparison, outcome: "refused" } };
  }
  const { warning, highestTimeline: timeline = read.value.timeline } = read.value;
  const [comparison, replay = null] = compare(state, read.value, survivors, target);
  const isAhead = comparison.kind !== "empty" && comparison.kind !== "held";
  const outcome = !isAhead ? "needless" : skipArchive ? "skipped" : replay ? "replayed" : "refused";
  const verdict: ArchiveVerdict = { comparison, outcome, warning };
  return outcome === "refused"
    ? { refusal: verdict }
    : { verdict, timeline, isAhead, replay: skipArchive ? null : replay };
}
