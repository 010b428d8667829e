import { destroy, forEachInParallel, numbersBetween } from "../../../base/mod.ts";
import { oldestNeededLsn, overlaps, walOfBackup } from "./catalog.ts";
import { backupKeys, claimKey, listCatalog, listKeys } from "./keys.ts";
import { headOfHistory, type ObjectStore, type WalArchive } from "./types.ts";
import { claimOfFolder, listWalFolders, listWalObjects, WAL_INDEX } from "./wal_index.ts";

const MAX_REMOVALS = 4;
/** Claims are deleted one at a time, so a round is bounded to let other work proceed. */
const MAX_EXPIRED_CLAIMS = 200;
/** A delayed request must not create a claim again after its successor has expired (R50). */
const KEPT_CLAIMS = 3;

/** Deletes the WAL that no backup needs. An outdated state only deletes less, so a former primary does no harm. */
export async function removeExpiredWal(store: ObjectStore, archive: WalArchive): Promise<void> {
  const neededLsn = oldestNeededLsn(archive);
  const spans = archive.backups.map((one) => walOfBackup(archive, one));
  for (const { name, timeline, startLsn, summary, entries } of await listWalFolders(store)) {
    if (startLsn >= neededLsn || timeline > headOfHistory(archive.history).timeline) continue;
    if (summary) await removeKeys(store, [summary.key]);
    const objects = await listWalObjects(store, name, timeline);
    const expired = objects.filter((one) =>
      one.endLsn <= neededLsn && !spans.some((span) => overlaps(span, one.startLsn, one.endLsn))
    );
    await removeKeys(store, expired.map(({ key }) => key));
    if (expired.length === objects.length && name < archive.position.folder) await removeKeys(store, entries);
  }
}

/** Deletes claims from before the oldest retained WAL, oldest first (R50). Returns the last expired number. */
export async function removeExpiredClaims(store: ObjectStore, { backups, expiredClaims }: WalArchive): Promise<number> {
  const oldest = backups.find(({ isStandalone }) => !isStandalone);
  const last = Math.min(oldest ? claimOfFolder(oldest.walFolder) - KEPT_CLAIMS : 0, expiredClaims + MAX_EXPIRED_CLAIMS);
  for (let number = expiredClaims + 1; number <= last; number++) await removeKeys(store, [claimKey(number)]);
  return Math.max(expiredClaims, last);
}

export async function removeBackupObjects(store: ObjectStore, id: string): Promise<void> {
  const { entries, folder } = backupKeys(id);
  await removeKeys(store, entries);
  await removeKeys(store, await listKeys(store, folder));
}

/**
 * Removes backups whose entry has arrived after their removal: from a job that had failed, or from the audit of a former
 * primary. Any other that has a part stays, because this state may be outdated too.
 */
export async function removeLateBackups(store: ObjectStore, archive: WalArchive): Promise<void> {
  const { backups, jobs } = archive;
  for (const id of await listCatalog(store)) {
    if (backups.some((one) => one.id === id)) continue;
    if (jobs.some((job) => job.id === id && job.state === "failed")) await removeBackupObjects(store, id);
    const { entries, folder, manifest, manifestCopy } = backupKeys(id);
    if ((await listKeys(store, folder)).some((key) => key !== manifest && key !== manifestCopy)) continue;
    // Only the entries: if the listing was wrong, the audit of a primary that knows the backup writes them again.
    await removeKeys(store, entries);
  }
}

/** Removes a whole archive. Its backups go first, so that no restore begins with one whose WAL is gone. */
export async function removeArchive(store: ObjectStore, archive: WalArchive): Promise<void> {
  const { garbage, jobs, expiredClaims, claim } = archive;
  for (const id of new Set([...await listCatalog(store), ...garbage, ...jobs.map(({ id }) => id)])) {
    await removeBackupObjects(store, id);
  }
  for (const number of numbersBetween(expiredClaims + 1, claim.number + 1)) await removeKeys(store, [claimKey(number)]);
  const walFolders = (await listWalFolders(store)).map(({ name }) => `wal/${name}`);
  for (const folder of [...walFolders, WAL_INDEX, "history", "cluster", "index"]) {
    await removeKeys(store, await listKeys(store, folder));
  }
}

function removeKeys(store: ObjectStore, keys: readonly string[]): Promise<void> {
  return forEachInParallel(
    keys,
    MAX_REMOVALS,
    (key) => destroy(`Deleting ${key} from the backup repository`, { kind: "unwanted" }, () => store.remove(key)),
  );
}
