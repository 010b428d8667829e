import { destroy, forEachInParallel } from "../../base/mod.ts";
import { isContested } from "./branches.ts";
import { hasGapWithin, oldestNeededLsn, overlaps, walOfBackup } from "./catalog.ts";
import { backupKeys, listCatalog, listKeys, listWalObjects, type WalObject, walObjectKey } from "./keys.ts";
import { headOfHistory, type ObjectStore, timelineOfSegment, type WalArchive } from "./types.ts";

const MAX_REMOVALS = 4;

function hasWholeSegment(archive: WalArchive, { timeline, startLsn }: WalObject): boolean {
  const { segmentBytes, history, position } = archive;
  const segment = Math.floor(startLsn / segmentBytes);
  const endLsn = (segment + 1) * segmentBytes;
  return endLsn <= position.lsn && timeline === timelineOfSegment(history, segment, segmentBytes) &&
    !hasGapWithin(archive, endLsn - 1, endLsn);
}

/** The tails whose bytes are also in a longer one that the cluster has counted, and that is therefore durable. */
function repeatedTails({ position }: WalArchive, tails: readonly WalObject[]): WalObject[] {
  let coveredLsn = 0;
  return tails.filter(({ timeline, endLsn }) => timeline === position.timeline && endLsn <= position.lsn).sort((a, b) =>
    a.startLsn - b.startLsn || b.endLsn - a.endLsn || b.atMs - a.atMs
  ).filter(({ endLsn }) => {
    const isRepeated = endLsn <= coveredLsn;
    coveredLsn = Math.max(coveredLsn, endLsn);
    return isRepeated;
  });
}

/**
 * Removes the WAL of a folder that no backup needs, or that another object has too. An outdated state only removes
 * less, so a former primary does no harm.
 */
export async function removeNeedlessWal(
  store: ObjectStore,
  archive: WalArchive,
  folder: WalObject["folder"],
): Promise<void> {
  if (archive.branch.waiting || archive.branch.isCopy) return;
  const neededLsn = isContested(archive) ? 0 : oldestNeededLsn(archive);
  const spans = archive.backups.map((one) => walOfBackup(archive, one));
  const known = (await listWalObjects(store, folder)).filter(({ timeline }) =>
    timeline <= headOfHistory(archive.history).timeline
  );
  const needless = new Set([
    ...known.filter((one) =>
      one.endLsn <= neededLsn && !spans.some((span) => overlaps(span, one.startLsn, one.endLsn))
    ),
    ...folder === "tail"
      ? [...known.filter((one) => hasWholeSegment(archive, one)), ...repeatedTails(archive, known)]
      : [],
  ]);
  await forEachInParallel(needless, MAX_REMOVALS, (object) => removeUnwanted(store, walObjectKey(object)));
}

export async function removeBackupObjects(store: ObjectStore, id: string): Promise<void> {
  const { entries, folder } = backupKeys(id);
  for (const key of entries) await removeUnwanted(store, key);
  await forEachInParallel(await store.list(folder), MAX_REMOVALS, (name) => removeUnwanted(store, `${folder}/${name}`));
}

/**
 * Removes backups whose entry has arrived after their removal: from a job that had failed, or from the audit of a former
 * primary. Any other that has a part stays, because this state may be outdated too.
 */
export async function removeLateBackups(store: ObjectStore, archive: WalArchive): Promise<void> {
  if (isContested(archive)) return;
  const { backups, jobs } = archive;
  for (const id of await listCatalog(store)) {
    if (backups.some((one) => one.id === id)) continue;
    if (jobs.some((job) => job.id === id && job.state === "failed")) await removeBackupObjects(store, id);
    const { entries, folder, manifest, manifestCopy } = backupKeys(id);
    if ((await listKeys(store, folder)).some((key) => key !== manifest && key !== manifestCopy)) continue;
    // Only the entries: if the listing was wrong, the audit of a primary that knows the backup writes them again.
    for (const key of entries) await removeUnwanted(store, key);
  }
}

/** Removes a whole archive. Its backups go first, so that no restore begins with one whose WAL is gone. */
export async function removeArchive(store: ObjectStore, { garbage, jobs }: WalArchive): Promise<void> {
  for (const id of new Set([...await listCatalog(store), ...garbage, ...jobs.map(({ id }) => id)])) {
    await removeBackupObjects(store, id);
  }
  for (const folder of ["wal", "tail", "history", "cluster", "heartbeats", "index"]) {
    await forEachInParallel(await listKeys(store, folder), MAX_REMOVALS, (key) => removeUnwanted(store, key));
  }
}

function removeUnwanted(store: ObjectStore, key: string): Promise<void> {
  return destroy(`Deleting ${key} from the backup target`, { kind: "unwanted" }, () => store.remove(key));
}
