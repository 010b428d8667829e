/**
 * Compares a target with what the cluster believes is in it. The state says what should be there, so an object that
 * somebody has removed is found although nothing in the target refers to it.
 *
 * @module
 */
import { forEachInParallel, formatLsn, numbersBetween } from "../../../base/mod.ts";
import { hasGapWithin, overlaps, walOfBackup } from "./catalog.ts";
import { removeLateBackups } from "./cleanup.ts";
import {
  backupKeys,
  CATALOG_FOLDERS,
  createCatalogEntry,
  findMissingKey,
  historyKey,
  IDENTITY_KEY,
  listKeys,
  nullIfDamaged,
  readHistories,
  readObject,
} from "./keys.ts";
import {
  type BaseBackup,
  type Defect,
  headOfHistory,
  type ObjectStore,
  timelineEndLsn,
  timelineOfSegment,
  type WalArchive,
  type WalSpan,
} from "./types.ts";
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

/** More holes are merged into the last, which only makes less count as restorable. */
const MAX_HOLES = 20;
const MAX_DAMAGED_COPIES = 5;
/** Segments that one audit writes again at most. */
const MAX_REPAIRED_SEGMENTS = 64;
const MAX_LISTINGS = 4;

/** The objects that an archive has in its target. */
export interface Inventory extends ListedWal {
  /** Of all other objects that the state knows. */
  readonly keys: ReadonlySet<string>;
}

/** A quick audit trusts the summaries of full WAL folders, so its cost does not grow with the archive. */
export type AuditDepth = "full" | "quick";

export async function takeInventory(store: ObjectStore, archive: WalArchive, depth: AuditDepth): Promise<Inventory> {
  const { backups, history } = archive;
  const keys = new Set<string>();
  const folders = [...CATALOG_FOLDERS, "history", "cluster", ...backups.map(({ id }) => backupKeys(id).folder)];
  await forEachInParallel(folders, MAX_LISTINGS, async (folder) => {
    for (const key of await listKeys(store, folder)) keys.add(key);
  });
  const walFolders = (await listWalFolders(store)).map(({ summary, ...folder }) => {
    const isTrusted = depth === "quick" && summary && !hasGapWithin(archive, summary.startLsn, summary.endLsn);
    return { ...folder, summary: isTrusted ? summary : null };
  });
  return { keys, ranges: await listRanges(store, walFolders), histories: await readHistories(store, [history]) };
}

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
  return [
    ...usable.filter(({ isStandalone }) => isStandalone).map((one) => walOfBackup(archive, one)),
    ...first ? [{ fromLsn: walOfBackup(archive, first).fromLsn, toLsn: archive.position.lsn }] : [],
  ];
}

function findHoles(archive: WalArchive, listed: ListedWal): WalSpan[] {
  const stretches = stretchesOf(piecesOf(listed, archive.history), archive.position.lsn).map((
    { startLsn, endLsn },
  ) => ({
    fromLsn: startLsn,
    toLsn: endLsn,
  }));
  const covered = [...stretches, ...archive.gaps].sort((a, b) => a.fromLsn - b.fromLsn);
  return neededWal(archive).flatMap((needed) => {
    const holes: WalSpan[] = [];
    let lsn = needed.fromLsn;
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
  const toLsn = Math.max(...holes.map((one) => one.toLsn));
  return holes.slice(0, MAX_HOLES).map((hole, at) => ({
    kind: "wal",
    why: why(hole),
    fromLsn: hole.fromLsn,
    toLsn: Math.ceil((at === MAX_HOLES - 1 ? toLsn : hole.toLsn) / segmentBytes) * segmentBytes,
  }));
}

/** Archives the segments of a span once more. Returns false if no member has them all. */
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
    // An existing object is the damaged one.
    if (await store.create(key, bytes) === "exists") return false;
    await createFolderSummary(store, folder, endLsn, atMs);
  }
  return true;
}

function findMissingObject(backup: BaseBackup, keys: ReadonlySet<string>): string | null {
  return findMissingKey(backup, keys) ?? backup.extras?.find((key) => !keys.has(key)) ?? null;
}

/** Returns why a backup can't be restored, after writing again what another copy or the state has. */
async function repairBackup(
  store: ObjectStore,
  archive: WalArchive,
  backup: BaseBackup,
  { keys }: Inventory,
): Promise<string | null> {
  const lacked = findMissingObject(backup, keys);
  if (lacked !== null) return `The object ${archive.id}/${lacked} is missing`;
  const { entries, manifest, manifestCopy } = backupKeys(backup.id);
  for (const copies of [[manifest, manifestCopy], entries]) {
    const [lost, kept] = [copies.find((key) => !keys.has(key)), copies.find((key) => keys.has(key))];
    if (lost === undefined) continue;
    if (copies === entries && timelineEndLsn(archive.history, backup.timeline) > 0) {
      await createCatalogEntry(store, archive, backup);
    } else if (kept === undefined) return `The object ${archive.id}/${lost} is missing`;
    // A new object would hide that the content has a replaced key.
    else if (!backup.hasOldKey) {
      const bytes = await readObject(store, kept).catch(nullIfDamaged);
      if (bytes === null) return `The object ${archive.id}/${lost} is missing, and its copy is damaged`;
      await store.create(lost, bytes);
    }
  }
  return null;
}

/**
 * Lists the target, writes again what it can, and returns what stays missing. Only the primary may run it, once it has
 * archived on its timeline, and not while it removes objects.
 */
export async function auditArchive(
  store: ObjectStore,
  archive: WalArchive,
  readWal: ReadWalRange,
  depth: AuditDepth,
): Promise<{ readonly missing: Defect[]; readonly mended: WalSpan[] }> {
  await removeLateBackups(store, archive);
  await repairWalIndex(store, archive);
  const found = await takeInventory(store, archive, depth);
  const hasMetadata = found.keys.has(IDENTITY_KEY) && found.keys.has(historyKey(archive.position.timeline));
  if (!hasMetadata) await createArchiveMetadata(store, archive);
  const missing: Defect[] = [];
  for (const backup of archive.backups) {
    const why = await repairBackup(store, archive, backup, found);
    if (why !== null) missing.push({ kind: "backup", id: backup.id, why });
  }
  const holes = findHoles(archive, found);
  const mended: WalSpan[] = [];
  // Only whole segments are WAL that could not be read. The other kind stands for a damaged history.
  const unread = archive.damaged.filter((one) => one.kind === "wal").filter(({ toLsn }) =>
    toLsn % archive.segmentBytes === 0
  );
  for (const span of [...holes, ...unread]) {
    if (await repairWal(store, archive, span, readWal)) mended.push(span);
  }
  const why = ({ fromLsn, toLsn }: WalSpan): string =>
    `The WAL from ${formatLsn(fromLsn)} to ${formatLsn(toLsn)} is missing`;
  return {
    mended,
    missing: [...missing, ...defectsOfHoles(archive, holes.filter((one) => !mended.includes(one)), why)],
  };
}

/** Says what damaged objects cost. `damage` has the reason for each, by its key. */
export function defectsOfDamage(archive: WalArchive, found: Inventory, damage: ReadonlyMap<string, string>): Defect[] {
  const keys = found.keys.difference(damage);
  const defects: Defect[] = [];
  for (const backup of archive.backups) {
    const { entries, manifest, manifestCopy } = backupKeys(backup.id);
    const lacked = findMissingObject(backup, keys);
    const suspects = [
      ...entries.some((key) => keys.has(key)) ? [] : entries,
      ...lacked === null ? [] : [lacked, ...lacked === manifest ? [manifestCopy] : []],
    ];
    const why = suspects.map((key) => damage.get(key)).find((one) => one !== undefined);
    if (why !== undefined) defects.push({ kind: "backup", id: backup.id, why });
  }
  const bad = found.ranges.filter((one) => damage.has(one.key));
  const whyOf = (hole: WalSpan): string => {
    const object = bad.find(({ startLsn, endLsn }) => overlaps(hole, startLsn, endLsn));
    return object && damage.get(object.key) || "";
  };
  const holes = findHoles(archive, { ...found, ranges: found.ranges.filter((one) => !bad.includes(one)) }).filter(
    whyOf,
  );
  defects.push(...defectsOfHoles(archive, holes, whyOf));
  // Without the newest history, the WAL since the last backup of an earlier timeline can't be placed.
  const { timeline, beginLsn } = headOfHistory(archive.history);
  const why = damage.get(historyKey(timeline));
  if (why !== undefined && !archive.backups.some((one) => one.timeline === timeline)) {
    defects.push({ kind: "wal", why, fromLsn: beginLsn, toLsn: beginLsn + 1 });
  }
  if (defects.length > 0) return defects;
  return [...damage.values()].slice(0, MAX_DAMAGED_COPIES).map((why) => ({ kind: "copy", why }));
}

/** The objects that may rightly have a key which was replaced: all from before the first backup with the new one. */
export function keysWithReplacedKey({ backups }: WalArchive, { keys, ranges }: Inventory): Set<string> {
  const firstLsn = backups.find(({ hasOldKey }) => !hasOldKey)?.startLsn ?? Infinity;
  const old = new Set(backups.filter(({ hasOldKey }) => hasOldKey).map(({ id }) => id));
  return new Set([
    ...keys.values().filter((key) => key.startsWith("cluster/") || old.has(key.split("/")[1] ?? "")),
    ...ranges.filter(({ startLsn }) => startLsn < firstLsn).map(({ key }) => key),
  ]);
}
