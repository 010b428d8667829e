/**
 * Audits an archive: compares the repository's listings with the replicated state, and repairs what it can. Because the
 * state says what should exist, a deleted object is noticed even if no other object refers to it.
 *
 * An audit only lists objects. Test restores read them, and use `inventory.ts` to classify the failures.
 *
 * @module
 */
import { formatLsn, numbersBetween } from "../../../base/mod.ts";
import { removeLateBackups } from "./cleanup.ts";
import { headOfHistory, timelineEndLsn, timelineOfSegment } from "./history.ts";
import {
  type ArchiveInventory,
  type AuditDepth,
  defectsOfHoles,
  findHoles,
  findMissingObject,
  takeInventory,
} from "./inventory.ts";
import { backupKeys, createCatalogEntry, historyKey, IDENTITY_KEY } from "./layout.ts";
import { nullIfDamaged, type ObjectStore, readObject } from "./object_store.ts";
import type { BaseBackup, Defect, WalArchive, WalSpan } from "./types.ts";
import {
  createFolderEntries,
  createFolderSummary,
  folderEntryKeys,
  listWalFolders,
  walFolderName,
  walObjectKey,
} from "./wal_index.ts";
import { createArchiveMetadata, type ReadWalRange } from "./wal_writer.ts";

/** A range of missing WAL that is longer than this is reported without an attempt to repair it. */
const MAX_REPAIRED_SEGMENTS = 64;

/** WAL folders are named after the ownership claim of their writer. No writer has this number. */
const REPAIR_CLAIM = 0;

/** Recreates missing index entries, without which readers would not find a WAL folder. */
async function repairWalIndex(store: ObjectStore, { position }: WalArchive): Promise<void> {
  const folders = await listWalFolders(store);
  const entries = new Set(folders.flatMap(({ entries }) => entries));
  for (const name of new Set([...folders.map(({ name }) => name), position.folder])) {
    if (!folderEntryKeys(name).every((key) => entries.has(key))) await createFolderEntries(store, name);
  }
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

    // The state records a time only for the archive's end. Earlier segments get 0, which means unknown.
    const atMs = endLsn === position.lsn ? position.atMs : 0;
    // The segment gets a folder of its own, which cannot collide with a writer's.
    const folder = walFolderName(REPAIR_CLAIM, headOfHistory(history).timeline, startLsn);
    await createFolderEntries(store, folder);
    const key = walObjectKey(folder, { startLsn, endLsn, durableLsn: startLsn, atMs });
    // Objects are immutable, so a damaged object under the same key can't be replaced.
    if (await store.create(key, bytes) === "exists") return false;
    await createFolderSummary(store, folder, endLsn, atMs);
  }
  return true;
}

/** The WAL that the last test restore could not read. */
function unreadableWal({ damaged, segmentBytes }: WalArchive): WalSpan[] {
  const walDefects = damaged.filter((defect) => defect.kind === "wal");
  // Unreadable WAL always ends at a segment boundary. Any other WAL defect stands for a damaged history object (see
  // `historyDefects` in inventory.ts), which uploading WAL would not repair.
  return walDefects.filter(({ toLsn }) => toLsn % segmentBytes === 0);
}

/** The state of a backup's objects after an attempt to repair them. */
type RepairResult = { readonly kind: "usable" } | { readonly kind: "lost"; readonly why: string };

const USABLE: RepairResult = { kind: "usable" };

/** Recreates one of the two copies of a backup's object from the other, if it is missing. */
async function repairCopies(
  store: ObjectStore,
  archive: WalArchive,
  backup: BaseBackup,
  copies: readonly string[],
  existing: ReadonlySet<string>,
): Promise<RepairResult> {
  const lost = copies.find((key) => !existing.has(key));
  if (lost === undefined) return USABLE;
  const why = `The object ${archive.id}/${lost} is missing`;
  const surviving = copies.find((key) => existing.has(key));
  if (surviving === undefined) return { kind: "lost", why };
  // The backup was written with a key that has since been retired. Copying the object would authenticate it with the
  // active key, so it is left alone. One copy is enough for a restore.
  if (backup.hasOldKey) return USABLE;

  const bytes = await readObject(store, surviving).catch(nullIfDamaged);
  if (bytes === null) return { kind: "lost", why: `${why}, and its redundant copy is corrupted` };
  await store.create(lost, bytes);
  return USABLE;
}

/** Recreates a backup's missing manifest copies and catalog entries. */
async function repairBackup(
  store: ObjectStore,
  archive: WalArchive,
  backup: BaseBackup,
  { keys }: ArchiveInventory,
): Promise<RepairResult> {
  const missingKey = findMissingObject(backup, keys);
  if (missingKey !== null) return { kind: "lost", why: `The object ${archive.id}/${missingKey} is missing` };

  const { entries, manifest, manifestCopy } = backupKeys(backup.id);
  const manifests = await repairCopies(store, archive, backup, [manifest, manifestCopy], keys);
  if (manifests.kind === "lost") return manifests;
  if (entries.every((key) => keys.has(key))) return USABLE;

  // The state has all that a catalog entry needs, as long as the backup's timeline is on the current history.
  const isOnHistory = timelineEndLsn(archive.history, backup.timeline) > 0;
  if (!isOnHistory) return await repairCopies(store, archive, backup, entries, keys);
  await createCatalogEntry(store, archive, backup);
  return USABLE;
}

/**
 * Lists the repository, repairs what it can, and returns what is still missing. Only the primary may run this, after
 * its first upload on its timeline, and never concurrently with the removal of expired objects.
 *
 * @returns The remaining defects in `missing`, and the WAL that was uploaded again in `reuploaded`.
 */
export async function auditArchive(
  store: ObjectStore,
  archive: WalArchive,
  readWal: ReadWalRange,
  depth: AuditDepth,
): Promise<{ readonly missing: Defect[]; readonly reuploaded: WalSpan[] }> {
  await removeLateBackups(store, archive);
  // The inventory finds WAL through the index, so the index is repaired first.
  await repairWalIndex(store, archive);
  const inventory = await takeInventory(store, archive, depth);
  const hasMetadata = inventory.keys.has(IDENTITY_KEY) && inventory.keys.has(historyKey(archive.position.timeline));
  if (!hasMetadata) await createArchiveMetadata(store, archive);

  const missing: Defect[] = [];
  for (const backup of archive.backups) {
    const result = await repairBackup(store, archive, backup, inventory);
    if (result.kind === "lost") missing.push({ kind: "backup", id: backup.id, why: result.why });
  }

  const holes = findHoles(archive, inventory);
  const repaired: WalSpan[] = [];

  for (const span of [...holes, ...unreadableWal(archive)]) {
    if (await repairWal(store, archive, span, readWal)) repaired.push(span);
  }

  const remaining = holes.filter((hole) => !repaired.includes(hole)).map((hole) => ({
    ...hole,
    why: `The WAL from ${formatLsn(hole.fromLsn)} to ${formatLsn(hole.toLsn)} is missing`,
  }));
  return { reuploaded: repaired, missing: [...missing, ...defectsOfHoles(archive, remaining)] };
}
