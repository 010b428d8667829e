/**
 * Keeps an archive to one writer (R50). A branch is one history of grants. `pgraft recover` begins a new one, and so
 * does a copied machine once it finds that its original has gone on.
 *
 * The primary of each branch commits a numbered heartbeat, and then writes it to the archive. So a heartbeat of its own
 * branch that its log lacks is another cluster's. A branch supersedes another up to a heartbeat's number: after a
 * recovery, and by an operator's choice. Branches that none supersedes are rivals.
 *
 * @module
 */
import { forEachInParallel } from "../../base/mod.ts";
import {
  createJsonObject,
  heartbeatKey,
  listArchivedTimelines,
  listArchivedWal,
  listHeartbeats,
  nullIfDamaged,
  readArchivedHistory,
  readJsonObject,
} from "./keys.ts";
import {
  type Branch,
  type BranchChange,
  type FoundBranch,
  headOfHistory,
  type Heartbeat,
  historyUpTo,
  type ObjectStore,
  type StoredIdentity,
  type WalArchive,
  type WalHistory,
} from "./types.ts";

export const HEARTBEAT_INTERVAL_MS = 15_000;
/** A new branch archives nothing until no other has written for so long. */
export const QUIET_PERIOD_MS: number = 4 * HEARTBEAT_INTERVAL_MS;
/** Of more, the oldest are forgotten. */
const MAX_BRANCHES = 20;
const MAX_READS = 8;

/** What a heartbeat's object holds. */
interface HeartbeatContent extends Pick<Branch, "parent" | "beganAtMs" | "supersedes"> {
  /** The branch has no WAL on a later timeline. It tells that also if a rival's history can't be read. */
  readonly timeline?: number;
}

/** A branch as the target shows it. */
export interface ArchivedBranch extends HeartbeatContent {
  readonly id: string;
  /** Its newest; the number and the time are 0 if all are lost. */
  readonly heartbeat: Heartbeat;
}

/** Two branches could answer a request. */
export class BranchConflict extends Error {
  override readonly name = "BranchConflict";

  constructor(archive: string, rivals: readonly ArchivedBranch[]) {
    const list = rivals.map((one) => `\n  ${describeBranch(one)}`).join("");
    super(
      `Several clusters have used the archive ${archive}, and each has commits of its own. ` +
        `Choose one with --branch:${list}`,
    );
  }
}

export function describeBranch({ id, parent, beganAtMs, heartbeat }: ArchivedBranch): string {
  const origin = parent === null ? "" : `, which left ${parent} at ${new Date(beganAtMs).toISOString()}`;
  const lastSeen = heartbeat.atMs === 0 ? "at an unknown time" : `at ${new Date(heartbeat.atMs).toISOString()}`;
  return `branch ${id}${origin}, last seen ${lastSeen}`;
}

/** The ID of the branch that has begun an archive. */
export function firstBranchId(archive: string): string {
  return archive.slice(-8);
}

/** The branch that has made a history's newest timeline. */
export function branchIdOf(archive: string, history: WalHistory): string {
  return history.findLast(({ branch }) => branch)?.branch ?? firstBranchId(archive);
}

export function newBranch(id: string, more: Partial<Branch> = {}): Branch {
  const heartbeat = { branch: id, number: 0, nonce: "", atMs: 0 };
  return { id, parent: null, beganAtMs: 0, heartbeat, supersedes: {}, rivals: [], waiting: null, ...more };
}

/** Whether another cluster may need what is in the archive, so that nothing may expire. */
export function isContested({ branch }: WalArchive): boolean {
  return branch.rivals.length > 0 || branch.waiting !== null || branch.isCopy === true;
}

/** The newest heartbeat of each branch. Two clusters that have not noticed each other may have the same number. */
export function newestHeartbeats(all: readonly Heartbeat[]): Heartbeat[] {
  return [...Map.groupBy(all, ({ branch }) => branch).values()].flatMap((own) => {
    const newest = own.reduce((number, one) => Math.max(number, one.number), 0);
    return own.filter(({ number }) => number === newest);
  }).sort((a, b) => a.atMs - b.atMs).slice(-MAX_BRANCHES);
}

function isFromCopy({ heartbeat: own }: Branch, { branch, number, nonce }: Heartbeat): boolean {
  return branch === own.branch && (number > own.number || number === own.number && nonce !== own.nonce);
}

function isSuperseded({ supersedes }: Pick<Branch, "supersedes">, { branch, number }: Heartbeat): boolean {
  return number <= (supersedes[branch] ?? -1);
}

/** Whether heartbeats show a cluster of which a branch does not know. */
export function hasNewRival(own: Branch, found: readonly Heartbeat[]): boolean {
  return found.some((one) =>
    one.branch === own.id
      ? isFromCopy(own, one)
      : !isSuperseded(own, one) && !own.rivals.some(({ branch }) => branch === one.branch)
  );
}

function superseding(supersedes: Branch["supersedes"], heartbeats: readonly Heartbeat[]): Branch["supersedes"] {
  const added = heartbeats.map(({ branch, number }) => [branch, number] as const);
  return Object.fromEntries([...Object.entries(supersedes), ...added].slice(-2 * MAX_BRANCHES));
}

/** The branch that a recovery begins. It supersedes what the recovery has seen of its own, and of the one that it continues. */
export function branchAfterRecovery(own: Branch, id: string, atMs: number, found: FoundBranch | null): Branch {
  const { heartbeat, supersedes, activity } = found ?? { ...own, activity: null };
  return newBranch(id, {
    heartbeat: { branch: id, number: 0, nonce: id, atMs },
    parent: heartbeat.branch,
    beganAtMs: atMs,
    supersedes: superseding({ ...own.supersedes, [own.id]: own.heartbeat.number, ...supersedes }, [heartbeat]),
    waiting: { activity },
    ...own.isCopy && { isCopy: true },
  });
}

/**
 * Numbers the next heartbeat, and draws the conclusions from what the primary has found in the archive.
 *
 * If the own branch has gone on there, this cluster is a copy, and becomes a new branch. If the archive is written while
 * a new branch waits, its parent lives and has commits that it lacks, so it no longer supersedes that.
 */
export function withHeartbeat(archive: WalArchive, change: BranchChange): Branch {
  const { nonce, atMs, found, activity } = change;
  const former = archive.branch;
  const isCopy = found.some((one) => isFromCopy(former, one));
  const { isChosen, ...own } = isCopy
    ? { ...former, id: nonce, parent: former.id, beganAtMs: archive.position.atMs, isCopy, waiting: { activity: null } }
    : former;
  const before = own.waiting?.activity ?? null;
  const isParentAlive = before !== null && activity !== null && activity !== before;
  const supersedes = Object.fromEntries(
    Object.entries(own.supersedes).filter(([id]) => !isParentAlive || id !== own.parent),
  );
  const rivals = newestHeartbeats([...own.rivals, ...found])
    .filter((one, at, all) => all.findLastIndex(({ branch }) => branch === one.branch) === at)
    .filter((one) => one.branch !== own.id && !isSuperseded({ supersedes }, one));
  const heartbeat = { branch: own.id, number: own.heartbeat.number + 1, nonce, atMs };
  // The operator has not seen a new rival.
  if (isChosen && !hasNewRival(former, found)) {
    return { ...own, heartbeat, supersedes: superseding(supersedes, rivals), rivals: [], waiting: null };
  }
  const isOver = own.waiting === null || change.isQuiet && !isCopy;
  return { ...own, heartbeat, supersedes, rivals, waiting: isOver ? null : { activity: activity ?? before } };
}

/** A text that changes whenever another branch writes. A primary without a majority still uploads, so WAL counts too. */
export async function readActivity(store: ObjectStore, others: readonly Heartbeat[]): Promise<string> {
  const objects = await listArchivedWal(store);
  // Not the newest time: a clock may have been ahead.
  const sum = objects.reduce((sum, { endLsn }) => (sum + endLsn) % 2 ** 48, 0);
  return [objects.length, sum, ...others.map(heartbeatKey).sort()].join();
}

/** Each history also gives those of its older timelines, so the loss of one rarely matters. */
export async function readHistories(
  store: ObjectStore,
  known: readonly WalHistory[] = [],
): Promise<Map<number, WalHistory>> {
  const found = [...known];
  await forEachInParallel(await listArchivedTimelines(store), MAX_READS, async (timeline) => {
    found.push(await readArchivedHistory(store, timeline).catch(nullIfDamaged) ?? []);
  });
  const histories = new Map<number, WalHistory>();
  for (const history of found) {
    for (const { timeline } of history) {
      if (!histories.has(timeline)) histories.set(timeline, historyUpTo(history, timeline));
    }
  }
  return histories;
}

/** Stores a branch's last committed heartbeat. */
export async function writeHeartbeat(store: ObjectStore, branch: Branch, timeline?: number): Promise<void> {
  const { heartbeat, parent, beganAtMs, supersedes } = branch;
  const content: HeartbeatContent = { parent, beganAtMs, supersedes, ...timeline && { timeline } };
  await createJsonObject(store, heartbeatKey(heartbeat), content);
}

/** Reads the branches that have a heartbeat or a timeline in an archive, oldest first. */
export async function readBranches(
  store: ObjectStore,
  archive: string,
  histories: readonly WalHistory[],
): Promise<ArchivedBranch[]> {
  const all = await listHeartbeats(store);
  const heartbeats = newestHeartbeats(all);
  const read = (one?: Heartbeat): Promise<HeartbeatContent | null> | null =>
    one ? readJsonObject<HeartbeatContent>(store, heartbeatKey(one)).catch(nullIfDamaged) : null;
  const ids = new Set([...histories.map((one) => branchIdOf(archive, one)), ...heartbeats.map(({ branch }) => branch)]);
  const branches = await Promise.all([...ids].map(async (id) => {
    const heartbeat = heartbeats.find(({ branch }) => branch === id);
    const before = all.find(({ branch, number }) => branch === id && number + 1 === heartbeat?.number);
    // A branch whose heartbeats can't be read supersedes none. The one before may know too low a timeline.
    const content = ids.size > 1 &&
      (await read(heartbeat) ?? await read(before)?.then((one) => one && { ...one, timeline: Infinity }));
    return { ...newBranch(id), ...content, ...heartbeat && { heartbeat } };
  }));
  return branches.sort((a, b) => a.beganAtMs - b.beganAtMs);
}

/** The branches that no other supersedes. */
export function headsOf(branches: readonly ArchivedBranch[]): ArchivedBranch[] {
  const heads = branches.filter(({ heartbeat }) => !branches.some((other) => isSuperseded(other, heartbeat)));
  return heads.length > 0 ? heads : [...branches];
}

/** When the first of some branches left what they have in common. */
export function splitAtMs(branches: readonly ArchivedBranch[], rivals: readonly ArchivedBranch[]): number {
  const lines = rivals.map((rival) => {
    const line = new Set([rival]);
    for (const { parent } of line) for (const one of branches) if (one.id === parent) line.add(one);
    return [...line];
  });
  const apart = lines.flat().filter((one) => !lines.every((line) => line.includes(one)));
  return Math.min(...apart.map(({ beganAtMs }) => beganAtMs));
}

/** A branch's newest history. Until it has archived, that is the one of the branch that it has superseded; else null. */
export function historyOfBranch(
  archive: string,
  branches: readonly ArchivedBranch[],
  histories: readonly WalHistory[],
  branch: ArchivedBranch,
): WalHistory | null {
  const own = histories.filter((one) => branchIdOf(archive, one) === branch.id);
  const newest = own.toSorted((a, b) => headOfHistory(a).timeline - headOfHistory(b).timeline).at(-1);
  const parent = branches.find(({ id, heartbeat }) => id === branch.parent && isSuperseded(branch, heartbeat));
  return newest ??
    (parent ? historyOfBranch(archive, branches.filter((one) => one !== branch), histories, parent) : null);
}

/** The branch that a forced attempt continues (R43). */
interface BranchSurvey {
  /** Null if nothing is archived yet. */
  readonly branch: FoundBranch | null;
  /** Its newest; empty if it has none. */
  readonly history: WalHistory;
  /** The highest timeline of that history, or of WAL that no history places. */
  readonly timeline: number;
  /** The highest of all branches. */
  readonly highestTimeline: number;
  /** Names the other branches that count; absent for none. */
  readonly warning?: string;
}

/**
 * Finds the branch that a survivor's state belongs to, or the only one that counts in an archive that it does not know.
 * A branch that has superseded the survivor's may be a rehearsal, so its WAL is not compared.
 *
 * @throws {Error} If no branch can be the survivor's, or if only others have WAL.
 */
export async function surveyBranch(store: ObjectStore, archive: string, own: Branch | null): Promise<BranchSurvey> {
  // First, so that whatever is written during this survey counts as later.
  const activity = await readActivity(store, newestHeartbeats(await listHeartbeats(store)));
  // WAL is stored after its history, so in this order WAL without one means that it is lost.
  const objects = await listArchivedWal(store);
  const listed = await listArchivedTimelines(store);
  const histories = await readHistories(store);
  const all = [...histories.values()];
  const branches = await readBranches(store, archive, all);
  const heads = headsOf(branches);
  const line = own && [own.id, own.parent, ...Object.keys(own.supersedes).reverse()];
  const [followed] = line?.flatMap((id) => branches.filter((one) => one.id === id)) ?? (heads.length > 1 ? [] : heads);
  if (!followed && heads.length > 0) {
    throw new Error(`other clusters have used it: ${heads.map(describeBranch).join("; ")}`);
  }
  const history = followed && historyOfBranch(archive, branches, all, followed) || [];
  if (followed && history.length === 0 && objects.some(({ timeline }) => histories.has(timeline))) {
    throw new Error(`none of its WAL is that of ${describeBranch(followed)}`);
  }
  const timelines = new Set([...listed, ...objects.map(({ timeline }) => timeline)]);
  const unplaced = [...timelines.difference(histories)].filter((one) => one <= (followed?.timeline ?? Infinity));
  const newest = listed.findLast((one) => one <= (followed?.timeline ?? Infinity));
  // This says what is wrong with it.
  if (newest && unplaced.includes(newest)) await readArchivedHistory(store, newest);
  const timeline = Math.max(history.at(-1)?.timeline ?? 0, ...unplaced);
  const others = heads.filter((one) => one !== followed).map(describeBranch);
  return {
    ...others.length > 0 &&
      { warning: `Another cluster has used the archive, and its commits are not compared: ${others.join("; ")}` },
    branch: followed ? { heartbeat: followed.heartbeat, supersedes: followed.supersedes, activity } : null,
    history,
    timeline,
    highestTimeline: Math.max(timeline, ...timelines, ...histories.keys()),
  };
}

/**
 * The archives that a cluster has begun since one that it knows, oldest first. Those of its copies are left out.
 *
 * @param later The identities with its bootstrap that are newer than that one, oldest first.
 */
export function archivesAfter(known: WalArchive | null, later: readonly StoredIdentity[]): StoredIdentity[] {
  /** By archive, the cluster's branch there; null in a copy's. */
  const branches = new Map<string, string | null>(known ? [[known.id, known.branch.id]] : []);
  return later.filter(({ id, origin }) => {
    // The cluster has left an archive before the known one for another than this.
    const isOwn = !origin ||
      (branches.has(origin.archive)
        ? branches.get(origin.archive) === origin.branch
        : origin.archive > (known?.id ?? ""));
    branches.set(id, isOwn ? firstBranchId(id) : null);
    return isOwn;
  });
}
