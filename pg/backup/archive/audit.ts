/**
 * Audits an archive: compares the repository's listings with the replicated state, and repairs what it can. Because the
 * state says what should exist, a deleted object is noticed even if no other object refers to it.
 *
 * An audit only lists objects. Test restores read them, and use {@linkcode defectsOfDamage} to classify the failures.
 *
 * @module
 */
import { forEachInParallel, formatLsn, numbersBetween } from "../../../base/mod.ts";
import { hasGapWithin, overlaps, walOfBackup } from "./catalog.ts";
import { removeLateBackups } from "./cleanup.ts";
import { headOfHistory, timelineEndLsn, timelineOfSegment } from "./history.ts";
import {
  backupKeys,
  CATALOG_FOLDERS,
  CLUSTER_RECORDS_FOLDER,
  createCatalogEntry,
  findMissingKey,
  HISTORY_FOLDER,
  historyKey,
  IDENTITY_KEY,
  listKeys,
  readHistories,
} from "./layout.ts";
import { nullIfDamaged, type ObjectStore, readObject } from "./object_store.ts";
import type { BaseBackup, Defect, WalArchive, WalSpan } from "./types.ts";
import { type ListedWal, piecesOf, stretchesOf } from "./wal.ts";
import {
  createFolderEntries,
  createFolderSummary,
  folderEntryKeys,
  listRanges,
  listWalFolders,
  walFolderName,
  walObjectKey,
} from "./wal_index.ts";
import { createArchiveMetadata, type ReadWalRange } from "./wal_writer.ts";

/** Further holes are merged into the last one. That is safe, because it only understates what can be restored. */
const MAX_HOLES = 20;
const MAX_DAMAGED_COPIES = 5;
/** A hole of more segments is not repaired. */
const MAX_REPAIRED_SEGMENTS = 64;
const MAX_LISTINGS = 4;

/** The objects that an archive has in its repository. */
export interface Inventory extends ListedWal {
  /** The keys of the listed objects other than WAL. */
  readonly keys: ReadonlySet<string>;
}

/** A quick audit trusts the summaries of full WAL folders, so its cost does not grow with the archive. */
export type AuditDepth = "full" | "quick";

/** Lists the archive's WAL, its metadata, and the objects of each backup in the state. */
export async function takeInventory(store: ObjectStore, archive: WalArchive, depth: AuditDepth): Promise<Inventory> {
  const { backups, history } = archive;
  const keys = new Set<string>();
  const folders = [
    ...CATALOG_FOLDERS,
    HISTORY_FOLDER,
    CLUSTER_RECORDS_FOLDER,
    ...backups.map(({ id }) => backupKeys(id).folder),
  ];
  await forEachInParallel(folders, MAX_LISTINGS, async (folder) => {
    for (const key of await listKeys(store, folder)) keys.add(key);
  });
  const walFolders = (await listWalFolders(store)).map(({ summary, ...folder }) => {
    const isTrusted = depth === "quick" && summary && !hasGapWithin(archive, summary.startLsn, summary.endLsn);
    return { ...folder, summary: isTrusted ? summary : null };
  });
  return { keys, ranges: await listRanges(store, walFolders), histories: await readHistories(store, [history]) };
}

/** Recreates missing index entries, without which readers would not find a WAL folder. */
async function repairWalIndex(store: ObjectStore, { position }: WalArchive): Promise<void> {
  const folders = await listWalFolders(store);
  const entries = new Set(folders.flatMap(({ entries }) => entries));
  for (const name of new Set([...folders.map(({ name }) => name), position.folder])) {
    if (!folderEntryKeys(name).every((key) => entries.has(key))) await createFolderEntries(store, name);
  }
}

/** The WAL that the state counts as archived, and that a backup needs. */
function neededWal(archive: WalArchive): WalSpan[] {
  const usable = archive.backups.filter(({ isAbandoned }) => !isAbandoned);
  const first = usable.find(({ isStandalone }) => !isStandalone);
  const spans = usable.filter(({ isStandalone }) => isStandalone).map((backup) => walOfBackup(archive, backup));
  if (first) spans.push({ fromLsn: walOfBackup(archive, first).fromLsn, toLsn: archive.position.lsn });
  return spans;
}

/** Returns the needed WAL that is neither in the listing nor in a gap that the state already records. */
function findHoles(archive: WalArchive, listed: ListedWal): WalSpan[] {
  const stretches = stretchesOf(piecesOf(listed, archive.history), archive.position.lsn)
    .map(({ startLsn, endLsn }) => ({ fromLsn: startLsn, toLsn: endLsn }));
  const covered = [...stretches, ...archive.gaps].sort((a, b) => a.fromLsn - b.fromLsn);
  return neededWal(archive).flatMap((needed) => {
    const holes: WalSpan[] = [];
    let lsn = needed.fromLsn;
    // The sentinel reveals a hole at the very end.
    for (const { fromLsn, toLsn } of [...covered, { fromLsn: needed.toLsn, toLsn: Infinity }]) {
      if (fromLsn > lsn && lsn < needed.toLsn) holes.push({ fromLsn: lsn, toLsn: Math.min(fromLsn, needed.toLsn) });
      lsn = Math.max(lsn, toLsn);
    }
    return holes;
  });
}

function defectsOfHoles(
  { segmentBytes }: WalArchive,
  holes: readonly WalSpan[],
  why: (hole: WalSpan) => string,
): Defect[] {
  const lastEndLsn = Math.max(...holes.map(({ toLsn }) => toLsn));
  return holes.slice(0, MAX_HOLES).map((hole, index) => {
    const endLsn = index === MAX_HOLES - 1 ? lastEndLsn : hole.toLsn;
    const toLsn = Math.ceil(endLsn / segmentBytes) * segmentBytes;
    return { kind: "wal", why: why(hole), fromLsn: hole.fromLsn, toLsn };
  });
}

/** Uploads the segments of a span again, from the nodes' disks. Returns whether all of them were repaired. */
async function repairWal(
  store: ObjectStore,
  archive: WalArchive,
  span: WalSpan,
  readWal: ReadWalRange,
): Promise<boolean> {
  const { segmentBytes, history, position } = archive;
  const first = Math.floor(span.fromLsn / segmentBytes);
  const end = Math.ceil(Math.min(span.toLsn, position.lsn) / segmentBytes);
  if (end - first > MAX_REPAIRED_SEGMENTS) return false;

  for (const segment of numbersBetween(first, end)) {
    const endLsn = Math.min(position.lsn, (segment + 1) * segmentBytes);
    const startLsn = segment * segmentBytes;
    const bytes = await readWal({ timeline: timelineOfSegment(history, segment, segmentBytes), startLsn, endLsn });
    if (bytes === null) return false;

    // The state knows only the time of the archive's end.
    const atMs = endLsn === position.lsn ? position.atMs : 0;
    // No writer has claim 0, so the segment gets a folder of its own.
    const folder = walFolderName(0, headOfHistory(history).timeline, startLsn);
    await createFolderEntries(store, folder);
    const key = walObjectKey(folder, { startLsn, endLsn, durableLsn: startLsn, atMs });
    // Objects are immutable, so a damaged object under the same key can't be replaced.
    if (await store.create(key, bytes) === "exists") return false;
    await createFolderSummary(store, folder, endLsn, atMs);
  }
  return true;
}

function findMissingObject(backup: BaseBackup, keys: ReadonlySet<string>): string | null {
  return findMissingKey(backup, keys) ?? backup.extras?.find((key) => !keys.has(key)) ?? null;
}

/** Recreates a backup's missing manifest copies and catalog entries. Returns why it is beyond repair, or null. */
async function repairBackup(
  store: ObjectStore,
  archive: WalArchive,
  backup: BaseBackup,
  { keys }: Inventory,
): Promise<string | null> {
  const missingKey = findMissingObject(backup, keys);
  if (missingKey !== null) return `The object ${archive.id}/${missingKey} is missing`;

  const { entries, manifest, manifestCopy } = backupKeys(backup.id);
  for (const copies of [[manifest, manifestCopy], entries]) {
    const lost = copies.find((key) => !keys.has(key));
    if (lost === undefined) continue;

    // The state has all that a catalog entry needs, as long as the backup's timeline is on the current history.
    if (copies === entries && timelineEndLsn(archive.history, backup.timeline) > 0) {
      await createCatalogEntry(store, archive, backup);
      continue;
    }

    const surviving = copies.find((key) => keys.has(key));
    if (surviving === undefined) return `The object ${archive.id}/${lost} is missing`;
    // Copying would authenticate content with the active key that only a retired key vouches for.
    if (backup.hasOldKey) continue;
    const bytes = await readObject(store, surviving).catch(nullIfDamaged);
    if (bytes === null) return `The object ${archive.id}/${lost} is missing, and its copy is damaged`;
    await store.create(lost, bytes);
  }
  return null;
}

/**
 * Lists the repository, repairs what it can, and returns what is still missing. Only the primary may run this, after
 * its first upload on its timeline, and never concurrently with the removal of expired objects.
 */
export async function auditArchive(
  store: ObjectStore,
  archive: WalArchive,
  readWal: ReadWalRange,
  depth: AuditDepth,
): Promise<{ readonly missing: Defect[]; readonly mended: WalSpan[] }> {
  await removeLateBackups(store, archive);
  await repairWalIndex(store, archive);
  const inventory = await takeInventory(store, archive, depth);
  const hasMetadata = inventory.keys.has(IDENTITY_KEY) && inventory.keys.has(historyKey(archive.position.timeline));
  if (!hasMetadata) await createArchiveMetadata(store, archive);

  const missing: Defect[] = [];
  for (const backup of archive.backups) {
    const why = await repairBackup(store, archive, backup, inventory);
    if (why !== null) missing.push({ kind: "backup", id: backup.id, why });
  }

  const holes = findHoles(archive, inventory);
  const repaired: WalSpan[] = [];
  // Unreadable WAL always ends at a segment boundary. Any other WAL defect stands for a damaged history object.
  const unreadable = archive.damaged
    .filter((defect) => defect.kind === "wal")
    .filter(({ toLsn }) => toLsn % archive.segmentBytes === 0);
  for (const span of [...holes, ...unreadable]) {
    if (await repairWal(store, archive, span, readWal)) repaired.push(span);
  }

  const why = ({ fromLsn, toLsn }: WalSpan): string =>
    `The WAL from ${formatLsn(fromLsn)} to ${formatLsn(toLsn)} is missing`;
  const remaining = holes.filter((hole) => !repaired.includes(hole));
  return { mended: repaired, missing: [...missing, ...defectsOfHoles(archive, remaining, why)] };
}

/** Works out which backups and WAL are lost to damaged objects. `damage` maps their keys to error messages. */
export function defectsOfDamage(
  archive: WalArchive,
  inventory: Inventory,
  damage: ReadonlyMap<string, string>,
): Defect[] {
  const keys = inventory.keys.difference(damage);
  const defects: Defect[] = [];
  for (const backup of archive.backups) {
    const { entries, manifest, manifestCopy } = backupKeys(backup.id);
    const missingKey = findMissingObject(backup, keys);
    const unusable: string[] = [];
    if (!entries.some((key) => keys.has(key))) unusable.push(...entries);
    if (missingKey !== null) unusable.push(missingKey);
    if (missingKey === manifest) unusable.push(manifestCopy);
    const why = unusable.map((key) => damage.get(key)).find((message) => message !== undefined);
    if (why !== undefined) defects.push({ kind: "backup", id: backup.id, why });
  }

  // Holes that no damaged object explains are left to the audit.
  const damagedRanges = inventory.ranges.filter(({ key }) => damage.has(key));
  const intactRanges = inventory.ranges.filter(({ key }) => !damage.has(key));
  const causeOf = (hole: WalSpan): string => {
    const range = damagedRanges.find(({ startLsn, endLsn }) => overlaps(hole, startLsn, endLsn));
    return range ? damage.get(range.key) ?? "" : "";
  };
  const holes = findHoles(archive, { ...inventory, ranges: intactRanges }).filter((hole) => causeOf(hole) !== "");
  defects.push(...defectsOfHoles(archive, holes, causeOf));

  // The newest timeline's WAL is unusable without its history, unless a backup's catalog entry has a copy of it.
  const { timeline, beginLsn } = headOfHistory(archive.history);
  const why = damage.get(historyKey(timeline));
  if (why !== undefined && !archive.backups.some((backup) => backup.timeline === timeline)) {
    defects.push({ kind: "wal", why, fromLsn: beginLsn, toLsn: beginLsn + 1 });
  }

  if (defects.length > 0) return defects;
  return [...damage.values()].slice(0, MAX_DAMAGED_COPIES).map((why) => ({ kind: "copy", why }));
}

/**
 * Returns the objects that may legitimately have a retired key: those from before the first backup with the new key.
 */
export function keysWithReplacedKey({ backups }: WalArchive, { keys, ranges }: Inventory): Set<string> {
  const firstLsn = backups.find(({ hasOldKey }) => !hasOldKey)?.startLsn ?? Infinity;
  const old = new Set(backups.filter(({ hasOldKey }) => hasOldKey).map(({ id }) => id));
  return new Set([
    ...keys.values().filter((key) => key.startsWith(`${CLUSTER_RECORDS_FOLDER}/`) || old.has(key.split("/")[1] ?? "")),
    ...ranges.filter(({ startLsn }) => startLsn < firstLsn).map(({ key }) => key),
  ]);
}
