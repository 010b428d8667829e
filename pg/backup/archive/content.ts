/**
 * Reads what an archive contains from the repository alone. After a disaster the cluster's state is lost, so restores
 * must not depend on it.
 *
 * @module
 */
import { forEachInParallel } from "../../../base/mod.ts";
import { backupChain } from "./catalog.ts";
import { headOfHistory, sharedWalEnd, type WalHistory } from "./history.ts";
import {
  backupKeys,
  findMissingKey,
  listCatalog,
  listKeys,
  newestHistory,
  oldFormatError,
  readHistories,
} from "./layout.ts";
import { ArchiveDamage, damageOf, type ObjectStore, readAnyCopy, readJsonObject } from "./object_store.ts";
import type { AbandonedTimeline, BaseBackup, CatalogEntry, StoredIdentity } from "./types.ts";
import { type ArchivedWal, archivedWalOf, type ListedWal } from "./wal.ts";
import { listArchivedWal } from "./wal_index.ts";

const MAX_PARALLEL_READS = 8;

/** A timeline with archived WAL that a failover has left behind, and the period in which a primary wrote to it. */
export interface TimedAbandonedTimeline extends AbandonedTimeline {
  /** Null if the timeline's history object is missing or damaged. */
  readonly history: WalHistory | null;
  /** When the timeline began; 0 if unknown. */
  readonly fromMs: number;
  /** When the next timeline began; infinity if unknown. */
  readonly untilMs: number;
}

/** A backup in the catalog that a restore must not use. */
interface RefusedBackup {
  readonly id: string;
  readonly why: string;
}

/** What an archive holds. It is read from the repository alone. */
export interface ArchiveContent extends ListedWal {
  readonly store: ObjectStore;
  readonly identity: StoredIdentity;
  /** Oldest first. */
  readonly backups: readonly BaseBackup[];
  /** The WAL on the newest history. */
  readonly wal: ArchivedWal;
  /** The WAL that is not on that history, oldest first. */
  readonly abandoned: readonly TimedAbandonedTimeline[];
  /** The backups that are not trusted, can't be read or lack an object, oldest first. */
  readonly refused: readonly RefusedBackup[];
}

/** Reads either copy of a backup's entry. Throws `ArchiveDamage` if neither can be used. */
export async function readCatalogEntry(store: ObjectStore, id: string): Promise<CatalogEntry> {
  const entry = await readAnyCopy(backupKeys(id).entries, (key) => readJsonObject<CatalogEntry>(store, key));
  // Entries in the old format lack this field. The repository's marker object also states the format, but a restore
  // must work without the marker.
  if (entry.walFolder === undefined) throw oldFormatError(`Archive ${entry.identity.id}`);
  return entry;
}

/** Reads catalog entries, oldest first. A damaged one is reported, and does not hide the others. */
async function readCatalog(
  store: ObjectStore,
  ids: readonly string[],
): Promise<{ entries: CatalogEntry[]; unreadable: RefusedBackup[] }> {
  const entries: CatalogEntry[] = [];
  const unreadable: RefusedBackup[] = [];
  await forEachInParallel(ids, MAX_PARALLEL_READS, async (id) => {
    const entry = await readCatalogEntry(store, id).catch(damageOf);
    if (entry instanceof ArchiveDamage) unreadable.push({ id, why: entry.message });
    else entries.push(entry);
  });
  entries.sort((a, b) => a.timeline - b.timeline || a.endLsn - b.endLsn);
  return { entries, unreadable };
}

/** Lists the objects of backups, and returns those backups that lack one. */
async function findIncomplete(
  store: ObjectStore,
  identity: StoredIdentity,
  backups: readonly BaseBackup[],
): Promise<RefusedBackup[]> {
  const incomplete: RefusedBackup[] = [];
  await forEachInParallel(backups, MAX_PARALLEL_READS, async (backup) => {
    const { id } = backup;
    const key = findMissingKey(backup, new Set(await listKeys(store, backupKeys(id).folder)));
    if (key) incomplete.push({ id, why: `Backup ${id} is unusable: the object ${identity.id}/${key} is missing` });
  });
  return incomplete;
}

/** Finds the timelines that have archived WAL beyond the point where the newest history forked from them. */
function findAbandoned({ ranges, histories }: ListedWal, newest: WalHistory): TimedAbandonedTimeline[] {
  const heads = [...histories.values()].map(headOfHistory).sort((a, b) => a.timeline - b.timeline);
  const abandoned: TimedAbandonedTimeline[] = [];
  for (const [timeline, timelineRanges] of Map.groupBy(ranges, (range) => range.timeline)) {
    const history = histories.get(timeline) ?? null;
    const { endLsn, atMs } = timelineRanges.reduce((last, range) => range.endLsn > last.endLsn ? range : last);
    // Without its history, none of the timeline's WAL is known to be shared.
    const forkLsn = history ? sharedWalEnd(history, newest) : 0;
    if (endLsn <= forkLsn) continue;

    const fromMs = heads.findLast((head) => head.timeline <= timeline)?.beganAtMs ?? 0;
    const untilMs = heads.find((head) => head.timeline > timeline)?.beganAtMs ?? Infinity;
    abandoned.push({ timeline, history, forkLsn, endLsn, atMs, fromMs, untilMs });
  }
  return abandoned.sort((a, b) => a.timeline - b.timeline);
}

/**
 * Reads an archive, on the history of its last primary. Returns null if it has no backup, and throws `ArchiveDamage` if
 * it has only unusable ones.
 *
 * @param select Limits the listing to one backup: only it and its ancestors are checked for missing objects, and
 * earlier WAL is skipped. If it returns null, no backup is checked. Without it, all are.
 */
export async function readArchiveContent(
  store: ObjectStore,
  select?: (backups: readonly BaseBackup[]) => BaseBackup | null,
): Promise<ArchiveContent | null> {
  const ids = await listCatalog(store);
  const { entries, unreadable } = await readCatalog(store, ids);
  // Every entry carries the archive's identity, so it is unknown only if none is readable.
  const identity = entries[0]?.identity;

  const selected = select?.(entries);
  const selectedChain = selected ? backupChain(entries, selected) : [];
  const toCheck = select ? selectedChain : entries;
  const incomplete = identity ? await findIncomplete(store, identity, toCheck) : [];
  const refused = [...unreadable, ...incomplete].sort((a, b) => ids.indexOf(a.id) - ids.indexOf(b.id));

  const backups = entries.filter(({ id }) => !refused.some((refusal) => refusal.id === id));
  // This check comes first, so that an archive with only unreadable backups is not mistaken for an empty one.
  if (backups.length === 0 && refused.length > 0) throw new ArchiveDamage(refused.at(-1)?.why);
  if (!identity) return null;

  // A primary stores its history before its WAL. Reading in the opposite order ensures that a concurrent failover never
  // shows us WAL without its history.
  const ranges = await listArchivedWal(store, selected?.walFolder);
  const histories = await readHistories(store, backups.map(({ history }) => history));
  const listed = { ranges, backups, histories };
  const wal = archivedWalOf(store, listed, newestHistory(histories), identity.segmentBytes);
  return { ...listed, store, identity, refused, wal, abandoned: findAbandoned(listed, wal.history) };
}

/** The same archive on the history of another timeline; null if that is not known. */
export function contentOnTimeline(content: ArchiveContent, timeline: number): ArchiveContent | null {
  const history = content.histories.get(timeline);
  if (!history) return null;
  return { ...content, abandoned: [], wal: archivedWalOf(content.store, content, history, content.wal.segmentBytes) };
}
