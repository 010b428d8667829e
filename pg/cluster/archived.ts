import { formatLsn, formatRoundedBytes, type Lsn } from "../../base/mod.ts";
import { branchesOf, comparePositions, positionOf, relationTo } from "./lineage.ts";
import { nameOf } from "./names.ts";
import { grantOf, newestEpoch } from "./rules.ts";
import type {
  ArchivedTimelines,
  ArchiveFinding,
  ArchiveReplay,
  AttemptKind,
  ClusterState,
  Copy,
  Epoch,
  Grant,
  MemberId,
  Position,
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

/** A copy that can be reached. */
export interface Survivor {
  readonly id: MemberId;
  readonly position: Position;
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

/** What was found, and whether the operator must decide to go on without the archive. */
interface Comparison extends ArchiveFinding {
  readonly isRefused: boolean;
}

function compare(
  state: ClusterState,
  { history: whole, stretches, timeline, highestTimeline = timeline }: ArchiveReach,
  survivors: readonly Survivor[],
  target: MemberId | null,
): Comparison {
  const refuse = (text: string): Comparison => ({
    text,
    timeline: highestTimeline,
    isAhead: true,
    replay: null,
    isRefused: true,
  });
  const accept = (text: string): Comparison => ({ ...refuse(text), isAhead: false, isRefused: false });
  if (timeline > (whole.at(-1)?.timeline ?? 0)) {
    return refuse(`The archive has WAL of timeline ${timeline}, but has lost that timeline's history`);
  }
  const limitLsn = forkOfLaterPrimary(state, whole);
  const last = stretches.findLast(({ startLsn }) => startLsn < limitLsn);
  if (!last) return accept("The archive has no WAL to replay");
  const endLsn = Math.min(last.endLsn, limitLsn);
  const history = whole.filter(({ beginLsn }) => beginLsn < endLsn);
  const known = withArchivedTimelines(state, history, newestEpoch(state) + 1);
  const end = archivedEnd(known, { history, endLsn });
  const reach = `The archive has the commits up to ${new Date(last.atMs).toISOString()} (${formatLsn(endLsn)})`;
  if (end.epoch === 0 || hasOtherTimeline(state, history)) return refuse(`${reach}, but of another history`);
  const ahead = survivors.find(({ position }) => comparePositions(position, end) >= 0);
  if (ahead) return accept(`${reach}, and nothing that ${nameOf(state, ahead.id)} lacks`);

  const obstacleOf = ({ id, position }: Survivor): string | null => {
    const relation = relationTo(known, position, end.epoch);
    if (relation.kind === "unknown") return `${nameOf(state, id)} is too far behind to be compared with it`;
    if (relation.kind === "diverged") {
      return `${nameOf(state, id)} has left that history at ${formatLsn(relation.sinceLsn)}, and can't replay the ${
        formatRoundedBytes(endLsn - relation.sinceLsn)
      } of WAL after that`;
    }
    return last.startLsn <= position.lsn
      ? null
      : `it has a hole before ${formatLsn(last.startLsn)}, so ${nameOf(state, id)}, at ${
        formatLsn(position.lsn)
      }, can't replay those ${formatRoundedBytes(endLsn - position.lsn)} of WAL`;
  };
  // A primary that has less than it archived has a damaged disk, so any other copy is better (R38).
  const rankOf = ({ id, position }: Survivor): number =>
    id === target ? 2 : Number(grantOf(state, position.epoch)?.winner.id !== id);
  const ranked = survivors.toSorted((a, b) => rankOf(b) - rankOf(a) || comparePositions(b.position, a.position));
  const chosen = ranked.find((one) => obstacleOf(one) === null);
  if (!chosen) return refuse(`${reach}, but ${ranked.map(obstacleOf).join("; ") || "no node has valid data"}`);
  return {
    ...accept(
      `${reach}, which is ${formatRoundedBytes(endLsn - chosen.position.lsn)} of WAL beyond ${
        nameOf(state, chosen.id)
      }`,
    ),
    isAhead: true,
    replay: { member: chosen.id, history, endLsn },
  };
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
 * @param reach What the target holds, or why it can't be read.
 */
export function findInArchive(
  state: ClusterState,
  reach: ArchiveReach | string,
  survivors: readonly Survivor[],
  { target, skipArchive }: ForcedRequest,
): ArchiveFinding | string {
  const { isRefused, ...compared } = typeof reach !== "string" ? compare(state, reach, survivors, target) : {
    text: `The archive may have commits that are missing here, but it can't be read (${reach})`,
    timeline: 0,
    isAhead: false,
    replay: null,
    isRefused: true,
  };
  const warning = typeof reach === "string" ? undefined : reach.warning;
  const found = warning ? { ...compared, text: `${warning}. ${compared.text}` } : compared;
  if (!isRefused && !found.replay) return found;
  if (skipArchive) return { ...found, text: `${found.text}. With --skip-archive, none is replayed`, replay: null };
  if (!isRefused) return { ...found, text: `${found.text}. That WAL is replayed first` };
  const way = typeof reach === "string"
    ? "Make the target reachable and try again"
    : "To keep those commits, make a new cluster from the archive with pgraft restore";
  return `${found.text}. ${way}. To go on without them, add --skip-archive`;
}
