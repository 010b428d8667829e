/**
 * Compares what a repository contains with what the replicated state needs, and expresses the difference as defects.
 * Audits use this for missing objects, and test restores for damaged ones. Nothing here changes the repository.
 *
 * A gap is WAL that the primary is known to have skipped. A hole is WAL that should be in the repository, but is not.
 *
 * @module
 */
import { forEachInParallel } from "../../../base/mod.ts";
import { hasGapWithin, overlaps, walOfBackup } from "./catalog.ts";
import { headOfHistory } from "./history.ts";
import {
  backupKeys,
  CATALOG_FOLDERS,
  CLUSTER_RECORDS_FOLDER,
  findMissingKey,
  HISTORY_FOLDER,
  historyKey,
  listKeys,
  readHistories,
} from "./layout.ts";
import type { ObjectStore } from "./object_store.ts";
import type { BaseBackup, Defect, WalArchive, WalSpan } from "./types.ts";
import { type ListedWal, piecesOf, stretchesOf } from "./wal.ts";
import { listRanges, listWalFolders } from "./wal_index.ts";

/** Further holes are merged into the last one. That is safe, because it only understates what can be restored. */
const MAX_HOLES = 20;
/** How many damaged redundant objects are reported. */
const MAX_DAMAGED_COPIES = 5;
const MAX_PARALLEL_LISTINGS = 4;

/** The objects that an archive has in its repository. */
export interface ArchiveInventory extends ListedWal {
  /** The keys of the listed objects other than WAL. */
  readonly keys: ReadonlySet<string>;
}

/** A quick audit trusts the summaries of full WAL folders, so its cost does not grow with the archive. */
export type AuditDepth = "full" | "quick";

/** Lists the archive's WAL, its metadata, and the objects of each backup in the state. */
export async function takeInventory(
  store: ObjectStore,
  archive: WalArchive,
  depth: AuditDepth,
): Promise<ArchiveInventory> {
  const { backups, history } = archive;
  const keys = new Set<string>();
  const folders = [
    ...CATALOG_FOLDERS,
    HISTORY_FOLDER,
    CLUSTER_RECORDS_FOLDER,
    ...backups.map(({ id }) => backupKeys(id).folder),
  ];
  await forEachInParallel(folders, MAX_PARALLEL_LISTINGS, async (folder) => {
    for (const key of await listKeys(store, folder)) keys.add(key);
  });
  const walFolders = (await listWalFolders(store)).map(({ summary, ...folder }) => {
    // Dropping a summary makes `listRanges` list the folder. Even a quick audit does so where WAL is known to be
    // absent.
    const isTrusted = depth === "quick" && summary && !hasGapWithin(archive, summary.startLsn, summary.endLsn);
    return { ...folder, summary: isTrusted ? summary : null };
  });
  return { keys, ranges: await listRanges(store, walFolders), histories: await readHistories(store, [history]) };
}

/** The WAL that the state counts as archived, and that a backup needs. */
function neededWal(archive: WalArchive): WalSpan[] {
  const usable = archive.backups.filter(({ isAbandoned }) => !isAbandoned);
  const first = usable.find(({ isStandalone }) => !isStandalone);
  // A standalone backup needs only the WAL that makes it consistent. From the oldest other backup on, all is needed.
  const spans = usable.filter(({ isStandalone }) => isStandalone).map((backup) => walOfBackup(archive, backup));
  if (first) spans.push({ fromLsn: walOfBackup(archive, first).fromLsn, toLsn: archive.position.lsn });
  return spans;
}

/** Returns the needed WAL that is neither in the listing nor in a gap that the state already records. */
export function findHoles(archive: WalArchive, listed: ListedWal): WalSpan[] {
  const stretches = stretchesOf(piecesOf(listed, archive.history), archive.position.lsn)
    .map(({ startLsn, endLsn }) => ({ fromLsn: startLsn, toLsn: endLsn }));
  const covered = [...stretches, ...archive.gaps].sort((a, b) => a.fromLsn - b.fromLsn);
  return neededWal(archive).flatMap((needed) => uncoveredParts(needed, covered));
}

/** The parts of `needed` that are in none of the `covered` spans. Those must be sorted by start, and may overlap. */
function uncoveredParts(needed: WalSpan, covered: readonly WalSpan[]): WalSpan[] {
  const holes: WalSpan[] = [];
  let lsn = needed.fromLsn;
  for (const { fromLsn, toLsn } of covered) {
    if (fromLsn >= needed.toLsn) break;
    if (fromLsn > lsn) holes.push({ fromLsn: lsn, toLsn: fromLsn });
    lsn = Math.max(lsn, toLsn);
  }
  if (lsn < needed.toLsn) holes.push({ fromLsn: lsn, toLsn: needed.toLsn });
  return holes;
}

interface ExplainedHole extends WalSpan {
  readonly why: string;
}

/** Turns holes into a bounded list of defects, each extended to the end of its segment. */
export function defectsOfHoles({ segmentBytes }: WalArchive, holes: readonly ExplainedHole[]): Defect[] {
  const lastEndLsn = Math.max(...holes.map(({ toLsn }) => toLsn));
  return holes.slice(0, MAX_HOLES).map((hole, index) => {
    const endLsn = index === MAX_HOLES - 1 ? lastEndLsn : hole.toLsn;
    const toLsn = Math.ceil(endLsn / segmentBytes) * segmentBytes;
    return { kind: "wal", why: hole.why, fromLsn: hole.fromLsn, toLsn };
  });
}

/** The key of a backup's first manifest, part or extra object that is not among `keys`; null if none is missing. */
export function findMissingObject(backup: BaseBackup, keys: ReadonlySet<string>): string | null {
  return findMissingKey(backup, keys) ?? backup.extras?.find((key) => !keys.has(key)) ?? null;
}

/** The error messages of damaged objects, by key. */
type DamageByKey = ReadonlyMap<string, string>;

/** Works out which backups and WAL are lost to damaged objects. If none are, the objects were redundant copies. */
export function defectsOfDamage(archive: WalArchive, inventory: ArchiveInventory, damage: DamageByKey): Defect[] {
  const losses = [
    ...backupDefects(archive, inventory, damage),
    ...walDefects(archive, inventory, damage),
    ...historyDefects(archive, damage),
  ];
  if (losses.length > 0) return losses;
  return [...damage.values()].slice(0, MAX_DAMAGED_COPIES).map((why) => ({ kind: "copy", why }));
}

/** A backup is lost with any of its parts, with both catalog entries, or with both manifests. */
function* backupDefects({ backups }: WalArchive, inventory: ArchiveInventory, damage: DamageByKey): Generator<Defect> {
  const intactKeys = inventory.keys.difference(damage);
  for (const backup of backups) {
    const { entries, manifest, manifestCopy } = backupKeys(backup.id);
    const missingKey = findMissingObject(backup, intactKeys);
    const unusable: string[] = [];
    if (!entries.some((key) => intactKeys.has(key))) unusable.push(...entries);
    if (missingKey !== null) unusable.push(missingKey);
    if (missingKey === manifest) unusable.push(manifestCopy);

    // A backup whose objects are missing rather than damaged is left to the audit.
    const why = unusable.map((key) => damage.get(key)).find((message) => message !== undefined);
    if (why !== undefined) yield { kind: "backup", id: backup.id, why };
  }
}

function walDefects(archive: WalArchive, inventory: ArchiveInventory, damage: DamageByKey): Defect[] {
  const damagedRanges = inventory.ranges.filter(({ key }) => damage.has(key));
  const intactRanges = inventory.ranges.filter(({ key }) => !damage.has(key));
  const holes: ExplainedHole[] = [];
  for (const hole of findHoles(archive, { ...inventory, ranges: intactRanges })) {
    const cause = damagedRanges.find(({ startLsn, endLsn }) => overlaps(hole, startLsn, endLsn));
    const why = cause && damage.get(cause.key);
    // Holes that no damaged object explains are left to the audit.
    if (why) holes.push({ ...hole, why });
  }
  return defectsOfHoles(archive, holes);
}

/** The newest timeline's WAL is unusable without its history, unless a backup's catalog entry has a copy of it. */
function historyDefects({ history, backups }: WalArchive, damage: DamageByKey): Defect[] {
  const { timeline, beginLsn } = headOfHistory(history);
  const why = damage.get(historyKey(timeline));
  if (why === undefined || backups.some((backup) => backup.timeline === timeline)) return [];
  // One lost byte at the start of the timeline makes all later WAL unreachable.
  return [{ kind: "wal", why, fromLsn: beginLsn, toLsn: beginLsn + 1 }];
}

/**
 * Returns the keys (names) of the objects that may legitimately be authenticated with a retired backup key: the cluster
 * records, and the backups and WAL from before the first backup with the active key.
 */
export function keysWithReplacedKey({ backups }: WalArchive, { keys, ranges }: ArchiveInventory): Set<string> {
  // Until there is such a backup, any WAL may have the retired key.
  const firstLsn = backups.find(({ hasOldKey }) => !hasOldKey)?.startLsn ?? Infinity;
  const oldBackupIds = new Set(backups.filter(({ hasOldKey }) => hasOldKey).map(({ id }) => id));
  const isClusterRecord = (key: string): boolean => key.startsWith(`${CLUSTER_RECORDS_FOLDER}/`);
  const isOfOldBackup = (key: string): boolean => {
    // The ID is the second path component, both of a backup's objects and of its catalog entries.
    const [, id] = key.split("/");
    return id !== undefined && oldBackupIds.has(id);
  };
  return new Set([
    ...keys.values().filter((key) => isClusterRecord(key) || isOfOldBackup(key)),
    ...ranges.filter(({ startLsn }) => startLsn < firstLsn).map(({ key }) => key),
  ]);
}
