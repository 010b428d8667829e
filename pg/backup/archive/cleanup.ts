/**
 * Deletes objects that the replicated state no longer needs. The caller must first verify that this cluster owns the
 * archive (`claims.ts`). Every function can be interrupted and run again.
 *
 * @module
 */
import { destroy, forEachInParallel } from "../../../base/mod.ts";
import { oldestNeededLsn, overlaps, walOfBackup } from "./catalog.ts";
import { headOfHistory } from "./history.ts";
import {
  backupKeys,
  claimKey,
  CLUSTER_RECORDS_FOLDER,
  HISTORY_FOLDER,
  INDEX_FOLDER,
  KEPT_FOLDER,
  listCatalog,
  listClaims,
  listKeys,
} from "./layout.ts";
import type { ObjectStore } from "./object_store.ts";
import type { WalArchive } from "./types.ts";
import { claimOfFolder, listWalFolders, listWalObjects, WAL_FOLDER, WAL_INDEX } from "./wal_index.ts";

const MAX_PARALLEL_REMOVALS = 4;
/** Claims are deleted one at a time, so a round is bounded to let other work proceed. */
const MAX_EXPIRED_CLAIMS = 200;
/**
 * A safety margin for the expiry of claims, the numbered objects that prove ownership. A delayed request must not
 * create a claim again after its successor has expired (R50 in docs/internals/rules.md).
 */
const KEPT_CLAIMS = 3;

/** Deletes the WAL that no backup needs. An outdated state only deletes less, so a former primary does no harm. */
export async function removeExpiredWal(store: ObjectStore, archive: WalArchive): Promise<void> {
  const neededLsn = oldestNeededLsn(archive);
  // Point-in-time recovery needs all WAL from `neededLsn` on. Older backups need only these spans to be consistent.
  const spans = archive.backups.map((backup) => walOfBackup(archive, backup));
  for (const { name, timeline, startLsn, summary, entries } of await listWalFolders(store)) {
    if (startLsn >= neededLsn) continue;
    // A newer timeline was written by a later primary, whose backups this state does not know.
    if (timeline > headOfHistory(archive.history).timeline) continue;

    // The summary promises that the folder is complete, so it must be deleted before any object.
    if (summary) await removeKeys(store, [summary.key]);
    const objects = await listWalObjects(store, name, timeline);
    const expired = objects.filter((object) =>
      object.endLsn <= neededLsn && !spans.some((span) => overlaps(span, object.startLsn, object.endLsn))
    );
    await removeKeys(store, expired.map(({ key }) => key));

    // The writer may still add to the current folder, so only older folders leave the index.
    const isEmpty = expired.length === objects.length;
    const precedesCurrentFolder = name < archive.position.folder;
    if (isEmpty && precedesCurrentFolder) await removeKeys(store, entries);
  }
}

/**
 * Deletes the claims from before the oldest retained WAL, and returns the highest number deleted so far. They must be
 * deleted strictly oldest first, because `checkClaim` relies on that to tell an expired claim from an unwritten one.
 */
export async function removeExpiredClaims(store: ObjectStore, { backups, expiredClaims }: WalArchive): Promise<number> {
  const oldest = backups.find(({ isStandalone }) => !isStandalone);
  const lastUnneeded = oldest ? claimOfFolder(oldest.walFolder) - KEPT_CLAIMS : 0;
  const last = Math.min(lastUnneeded, expiredClaims + MAX_EXPIRED_CLAIMS);
  for (let number = expiredClaims + 1; number <= last; number++) await removeKeys(store, [claimKey(number)]);
  return Math.max(expiredClaims, last);
}

/** Deletes a backup. Its catalog entries go first, so that no restore chooses a partly deleted backup. */
export async function removeBackupObjects(store: ObjectStore, id: string): Promise<void> {
  const { entries, folder } = backupKeys(id);
  await removeKeys(store, entries);
  await removeKeys(store, await listKeys(store, folder));
}

/**
 * Deletes catalog entries that were written after their backup was deleted, by a failed job or by a former primary's
 * audit. Any other unknown backup that still has data is left alone, because our state may be the outdated one.
 */
export async function removeLateBackups(store: ObjectStore, archive: WalArchive): Promise<void> {
  const { backups, jobs } = archive;
  for (const id of await listCatalog(store)) {
    if (backups.some((backup) => backup.id === id)) continue;
    const hasJobFailed = jobs.some((job) => job.id === id && job.state === "failed");
    if (hasJobFailed) await removeBackupObjects(store, id);

    const { entries, folder, manifest, manifestCopy } = backupKeys(id);
    const keys = await listKeys(store, folder);
    const hasData = keys.some((key) => key !== manifest && key !== manifestCopy);
    if (hasData) continue;
    // Delete only the entries. If the listing was wrong, a primary that knows the backup recreates them in its audit.
    await removeKeys(store, entries);
  }
}

/**
 * Removes a whole archive. Its backups go first, so that no restore begins with one whose WAL no longer exists.
 *
 * @param unlisted The IDs of unfinished and partly deleted backups, which have no catalog entry.
 */
export async function removeArchive(store: ObjectStore, unlisted: readonly string[]): Promise<void> {
  for (const id of new Set([...await listCatalog(store), ...unlisted])) {
    // The entries go last, because only they lead another attempt to the folder. A restore skips an incomplete backup.
    const { entries, folder } = backupKeys(id);
    await removeKeys(store, await listKeys(store, folder));
    await removeKeys(store, entries);
  }
  for (const number of await listClaims(store)) await removeKeys(store, [claimKey(number)]);
  const walFolders = (await listWalFolders(store)).map(({ name }) => `${WAL_FOLDER}/${name}`);
  for (const folder of [...walFolders, WAL_INDEX, HISTORY_FOLDER, CLUSTER_RECORDS_FOLDER, KEPT_FOLDER, INDEX_FOLDER]) {
    await removeKeys(store, await listKeys(store, folder));
  }
}

function removeKeys(store: ObjectStore, keys: readonly string[]): Promise<void> {
  return forEachInParallel(
    keys,
    MAX_PARALLEL_REMOVALS,
    (key) => destroy(`Deleting ${key} from the backup repository`, { kind: "unwanted" }, () => store.remove(key)),
  );
}
