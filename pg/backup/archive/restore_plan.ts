import { forEachInParallel, formatLsn, type Lsn } from "../../../base/mod.ts";
import { backupChain, findBackup, hasGapWithin, intactBackups } from "./catalog.ts";
import {
  ArchiveDamage,
  backupKeys,
  damageOf,
  findMissingKey,
  historyKey,
  listCatalog,
  listKeys,
  newestHistory,
  oldFormatError,
  readAnyCopy,
  readHistories,
  readJsonObject,
} from "./keys.ts";
import {
  type AbandonedTimeline,
  type BaseBackup,
  type CatalogEntry,
  headOfHistory,
  type ObjectStore,
  sharedWalEnd,
  type StoredIdentity,
  timelineEndLsn,
  type WalArchive,
  type WalHistory,
} from "./types.ts";
import { type ArchivedWal, archivedWalOf, type ListedWal, type WalStretch } from "./wal.ts";
import { listArchivedWal } from "./wal_index.ts";
import { createWalScanner } from "./wal_records.ts";

const MAX_READS = 8;

/** Where recovery stops: after the last commit up to a time, or before a position. */
export type RecoveryStop =
  | { readonly kind: "latest" }
  | { readonly kind: "time"; readonly atMs: number }
  | { readonly kind: "lsn"; readonly lsn: Lsn };

/** What an operator asks for. A name is that of a backup, or one given to `pg_create_restore_point()`. */
export type RestoreTarget = RecoveryStop | { readonly kind: "name"; readonly name: string };

/** An abandoned timeline in the target, with the time in which it was the primary's. */
export interface TimedAbandonedTimeline extends AbandonedTimeline {
  /** Null if it is lost. */
  readonly history: WalHistory | null;
  readonly fromMs: number;
  readonly untilMs: number;
}

/** What an archive holds. It is read from the target alone. */
export interface ArchiveContent extends ListedWal {
  readonly store: ObjectStore;
  readonly identity: StoredIdentity;
  /** Oldest first. */
  readonly backups: readonly BaseBackup[];
  /** On the newest history. */
  readonly wal: ArchivedWal;
  /** The WAL that is not on that history, oldest first. */
  readonly abandoned: readonly TimedAbandonedTimeline[];
  /** The backups that are not trusted, can't be read or lack an object, oldest first. */
  readonly refused: readonly { readonly id: string; readonly why: string }[];
}

/** How to reach a state. */
export interface RestorePlan {
  readonly store: ObjectStore;
  readonly backup: BaseBackup;
  /** That backup, after those that it builds on. */
  readonly chain: readonly BaseBackup[];
  readonly wal: ArchivedWal;
  /** The WAL that can be replayed after it. */
  readonly stretch: WalStretch;
  readonly stop: RecoveryStop;
  /** Whether a damaged object ends a restore of the latest state, instead of failing it. */
  readonly mayEndEarly?: boolean;
}

async function readCatalogEntry(store: ObjectStore, id: string): Promise<CatalogEntry> {
  const entry = await readAnyCopy(backupKeys(id).entries, (key) => readJsonObject<CatalogEntry>(store, key));
  // The repository's marker has the format too, but a restore works without it.
  if (entry.walFolder === undefined) throw oldFormatError(`Archive ${entry.identity.id}`);
  return entry;
}

function findAbandoned({ ranges, histories }: ListedWal, newest: WalHistory): TimedAbandonedTimeline[] {
  const heads = [...histories.values()].map(headOfHistory).sort((a, b) => a.timeline - b.timeline);
  return [...Map.groupBy(ranges, ({ timeline }) => timeline)].flatMap(([timeline, own]) => {
    const history = histories.get(timeline) ?? null;
    const { endLsn, atMs } = own.reduce((last, one) => one.endLsn > last.endLsn ? one : last);
    const forkLsn = history ? sharedWalEnd(history, newest) : 0;
    const fromMs = heads.findLast((one) => one.timeline <= timeline)?.beganAtMs ?? 0;
    const untilMs = heads.find((one) => one.timeline > timeline)?.beganAtMs ?? Infinity;
    return endLsn > forkLsn ? [{ timeline, history, forkLsn, endLsn, atMs, fromMs, untilMs }] : [];
  }).sort((a, b) => a.timeline - b.timeline);
}

/** The newest backup that ends before a target. Unless the archive is damaged, a restore usually starts from it. */
export function newestBackupBefore(backups: readonly BaseBackup[], target: RestoreTarget): BaseBackup | null {
  if (target.kind === "name") return findBackup(backups, target.name);
  return backups.findLast(({ endedAtMs, endLsn }) =>
    target.kind === "time" ? endedAtMs <= target.atMs : target.kind === "latest" || endLsn <= target.lsn
  ) ?? null;
}

/**
 * Reads an archive, on the history of its last primary. Returns null if it has no backup.
 *
 * @param select Limits the listings to one backup's chain and the WAL after it. If it returns null, no backup is listed.
 */
export async function readArchiveContent(
  store: ObjectStore,
  select?: (backups: readonly BaseBackup[]) => BaseBackup | null,
): Promise<ArchiveContent | null> {
  const entries: CatalogEntry[] = [];
  const ids = await listCatalog(store);
  const refused: { id: string; why: string }[] = [];
  // One damaged backup must not hide the others.
  await forEachInParallel(ids, MAX_READS, async (id) => {
    const entry = await readCatalogEntry(store, id).catch(damageOf);
    if (entry instanceof ArchiveDamage) refused.push({ id, why: entry.message });
    else entries.push(entry);
  });
  entries.sort((a, b) => a.timeline - b.timeline || a.endLsn - b.endLsn);
  const identity = entries[0]?.identity;
  const selected = select?.(entries);
  const chain = selected ? backupChain(entries, selected) : [];
  await forEachInParallel(select ? chain : entries, MAX_READS, async (backup) => {
    const { id } = backup;
    const key = findMissingKey(backup, new Set(await listKeys(store, backupKeys(id).folder)));
    if (key) refused.push({ id, why: `Backup ${id} can't be used: the object ${identity?.id}/${key} is missing` });
  });
  refused.sort((a, b) => ids.indexOf(a.id) - ids.indexOf(b.id));
  const backups = entries.filter(({ id }) => !refused.some((one) => one.id === id));
  if (backups.length === 0 && refused.length > 0) throw new ArchiveDamage(refused.at(-1)?.why);
  if (!identity) return null;
  // In this order, WAL of a running cluster's new timeline is not seen without its history.
  const ranges = await listArchivedWal(store, selected?.walFolder);
  const listed = { ranges, backups, histories: await readHistories(store, backups.map(({ history }) => history)) };
  const wal = archivedWalOf(store, listed, newestHistory(listed.histories), identity.segmentBytes);
  return { ...listed, store, identity, refused, wal, abandoned: findAbandoned(listed, wal.history) };
}

/** The same archive on the history of another timeline; null if that is not known. */
export function contentOnTimeline(content: ArchiveContent, timeline: number): ArchiveContent | null {
  const history = content.histories.get(timeline);
  if (!history) return null;
  return { ...content, abandoned: [], wal: archivedWalOf(content.store, content, history, content.wal.segmentBytes) };
}

/** One plan for each backup that can be restored, oldest first. */
export function plansOf(
  { store, backups, wal }: Pick<ArchiveContent, "store" | "backups" | "wal">,
  stop: RecoveryStop,
): RestorePlan[] {
  return backups.flatMap((backup) => {
    const firstLsn = backup.startLsn - backup.startLsn % wal.segmentBytes;
    const stretch = wal.stretches.find(({ startLsn, endLsn }) => startLsn <= firstLsn && endLsn >= backup.endLsn);
    const chain = backupChain(backups, backup);
    const isOnHistory = backup.endLsn <= timelineEndLsn(wal.history, backup.timeline);
    return stretch && isOnHistory && chain.length > 0 ? [{ store, backup, chain, wal, stretch, stop }] : [];
  });
}

function reachesStop({ backup, stretch, stop }: RestorePlan): boolean {
  if (stop.kind === "time") return backup.endedAtMs <= stop.atMs && stop.atMs <= stretch.atMs;
  return stop.kind === "latest" || backup.endLsn <= stop.lsn && stop.lsn <= stretch.endLsn;
}

/** Chooses the newest backup from which the target can be reached; null if there is none. */
export async function planRestore(content: ArchiveContent, target: RestoreTarget): Promise<RestorePlan | null> {
  if (target.kind === "time") return planTime(content, target);
  if (target.kind !== "name") return plansOf(content, target).findLast(reachesStop) ?? null;
  const named = findBackup(content.backups, target.name);
  if (!named) return await planRestorePoint(content, target.name);
  const own = contentOnTimeline(content, named.timeline);
  return own && (plansOf(own, { kind: "lsn", lsn: named.endLsn }).find(({ backup }) => backup === named) ?? null);
}

/** A time means the timeline that was the primary's at that time, even if a failover has abandoned it since. */
function planTime(content: ArchiveContent, stop: RecoveryStop & { kind: "time" }): RestorePlan | null {
  const newest = headOfHistory(content.wal.history).timeline;
  const left = content.abandoned.findLast(({ timeline, fromMs, untilMs }) =>
    timeline < newest && fromMs <= stop.atMs && stop.atMs < untilMs
  );
  if (!left) return plansOf(content, stop).findLast(reachesStop) ?? null;
  const own = contentOnTimeline(content, left.timeline);
  if (own === null) {
    throw new ArchiveDamage(
      `Timeline ${left.timeline} may have been the primary's at that time, but its history is lost. Put the object ` +
        `${content.identity.id}/${historyKey(left.timeline)} back, ` +
        `or restore without its commits by --timeline ${newest}`,
    );
  }
  // Between the end of its WAL and the next primary, nothing more is to be had.
  return plansOf(own, stop).findLast((plan) =>
    reachesStop(plan) || plan.backup.endedAtMs <= stop.atMs && plan.stretch === own.wal.stretches.at(-1)
  ) ?? null;
}

/** Says what the archive has, or had, beyond the end of a plan for its latest state; null if nothing is known. */
export function whyShort(
  { wal, abandoned, identity, backups }: ArchiveContent,
  { stretch }: RestorePlan,
): string | null {
  const unplaced = abandoned.findLast(({ timeline }) => timeline > headOfHistory(wal.history).timeline);
  if (unplaced) {
    return `The archive has WAL of timeline ${unplaced.timeline} up to ${new Date(unplaced.atMs).toISOString()}, ` +
      `but the object ${identity.id}/${historyKey(unplaced.timeline)}, which places it, is missing or damaged`;
  }
  const lacks = `The archive lacks the WAL from ${formatLsn(stretch.endLsn)}`;
  const next = wal.stretches.find(({ startLsn }) => startLsn > stretch.endLsn);
  if (next) {
    const last = new Date(wal.stretches.at(-1)?.atMs ?? 0).toISOString();
    return `${lacks} to ${formatLsn(next.startLsn)}, so its WAL up to ${last} can't be used`;
  }
  const later = backups.findLast(({ endLsn, timeline }) =>
    endLsn > stretch.endLsn && endLsn <= timelineEndLsn(wal.history, timeline)
  );
  if (later) return `${lacks} on, although backup ${later.id} had it up to ${new Date(later.endedAtMs).toISOString()}`;
  return null;
}

/**
 * Plans a scheduled test: a random second of the oldest chain that the cluster counts on, after an incremental backup
 * if the chain has one. A restore needs that chain longest, and no other test reads it. `random` is below 1.
 */
export function planRandomRestore(content: ArchiveContent, archive: WalArchive, random: number): RestorePlan | null {
  const trusted = intactBackups(archive).filter(({ isStandalone, hasOldKey }) => !isStandalone && !hasOldKey);
  const all = plansOf(content, { kind: "latest" }).filter(({ backup }) => findBackup(trusted, backup.id));
  const windows = all.map((plan, at) => ({ plan, next: all[at + 1]?.backup })).filter((
    { plan: { backup, stretch }, next },
  ) => !hasGapWithin(archive, backup.startLsn, Math.min(stretch.endLsn, next?.endLsn ?? Infinity)));
  const chain = windows.filter(({ plan }) => plan.chain[0] === windows[0]?.plan.chain[0]);
  const choices = chain.length > 1 ? chain.slice(1) : chain;
  const { plan, next } = choices[Math.floor(random * choices.length)] ?? {};
  if (!plan) return null;
  const { endedAtMs, endLsn } = plan.backup;
  const lengthMs = Math.min(plan.stretch.atMs, next?.endedAtMs ?? Infinity) - endedAtMs;
  const atMs = endedAtMs + Math.floor(random * choices.length % 1 * lengthMs);
  return { ...plan, stop: lengthMs > 0 ? { kind: "time", atMs } : { kind: "lsn", lsn: endLsn } };
}

/** Reads the WAL after each backup, the newest first, to find the last restore point of that name. */
async function planRestorePoint(content: ArchiveContent, name: string): Promise<RestorePlan | null> {
  const { segmentBytes, readSegment } = content.wal;
  let searchedLsn = Infinity;
  for (const plan of plansOf(content, { kind: "latest" }).toReversed()) {
    const { backup, stretch: { endLsn } } = plan;
    const scanner = createWalScanner();
    let lsn = 0;
    for (
      let segment = Math.floor(backup.endLsn / segmentBytes);
      segment * segmentBytes < Math.min(endLsn, searchedLsn);
      segment++
    ) {
      const records = scanner.scan(await readSegment(segment, endLsn), segment * segmentBytes, endLsn);
      lsn = records.findLast(({ kind, text }) => kind === "restore_point" && text === name)?.lsn ?? lsn;
    }
    if (lsn >= backup.endLsn) return { ...plan, stop: { kind: "lsn", lsn } };
    searchedLsn = backup.endLsn;
  }
  return null;
}

/** Says which times and positions can be restored: one line for each stretch of WAL, and each abandoned timeline. */
export function describeRestorable(content: ArchiveContent): string[] {
  const firsts = plansOf(content, { kind: "latest" }).filter((plan, at, all) => plan.stretch !== all[at - 1]?.stretch);
  return [
    ...firsts.map(({ backup, stretch }) => {
      const times = [backup.endedAtMs, stretch.atMs].map((atMs) => new Date(atMs).toISOString());
      const what = stretch.atMs < backup.endedAtMs ? `backup ${backup.id}` : times.join(" to ");
      return `${what} (${formatLsn(backup.endLsn)} to ${formatLsn(stretch.endLsn)})`;
    }),
    ...content.abandoned.map((left) =>
      left.history ? describeAbandoned(left) : `timeline ${left.timeline} has WAL, but its history is lost`
    ),
  ];
}

export function describeAbandoned({ timeline, forkLsn, endLsn, atMs }: AbandonedTimeline): string {
  return `the abandoned timeline ${timeline} up to ${new Date(atMs).toISOString()} ` +
    `(${formatLsn(forkLsn)} to ${formatLsn(endLsn)})`;
}
