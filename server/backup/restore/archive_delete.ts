/**
 * `pgraft archive delete`: deletes an archive that no cluster writes to, after telling the operator what it contains.
 *
 * @module
 */
import { type Clock, destroy, pollUntil } from "../../../base/mod.ts";
import {
  CLAIM_INTERVAL_MS,
  describeKept,
  listCatalog,
  listClaims,
  listRanges,
  listWalFolders,
  nullIfDamaged,
  type ObjectStore,
  plansOf,
  readArchiveContent,
  readKeptBackups,
  removeArchive,
} from "../../../pg/backup/archive/mod.ts";
import { describeArchives, requireArchives } from "../repository/archives.ts";
import type { Waivers } from "../repository/envelope.ts";
import { removeEndNotice } from "../repository/marker.ts";
import { type BackupRepository, openForRestore } from "../repository/repository.ts";
import { accessSource, type ArchiveSource, readSourceKeys } from "./archive_source.ts";

/** A running cluster renews its claim within this time, even if it is idle. */
const WATCH = { timeoutMs: 1.5 * CLAIM_INTERVAL_MS, everyMs: 10_000 };

/** Options of {@linkcode deleteArchive}. */
export interface DeletionOptions extends Waivers {
  readonly archive: string;
  readonly clock: Clock;
  /** Shows what would be deleted, and returns whether to proceed. */
  confirm(lines: readonly string[]): Promise<boolean>;
  onProgress(text: string): void;
}

async function hasRestorableArchive(repository: BackupRepository, ids: readonly string[]): Promise<boolean> {
  for (const id of ids) {
    const content = await readArchiveContent(repository.archive(id)).catch(nullIfDamaged);
    if (content && plansOf(content, { kind: "latest" }).length > 0) return true;
  }
  return false;
}

async function describeDeletion(repository: BackupRepository, id: string): Promise<string[]> {
  const store = repository.archive(id);
  const kept = await readKeptBackups(store);
  const count = (await listCatalog(store)).length;
  const contents = await describeArchives(repository, [id]);
  return [
    ...kept.map((backup) => `The kept backup ${describeKept(backup)} will be deleted.`),
    ...`Archive ${id} will be deleted, with its WAL and all of its base backups (${count}):${contents}`.split("\n"),
  ];
}

/** Changes whenever a cluster writes to the archive. One without a quorum uploads WAL, but renews no claim. */
async function readLastWrites(store: ObjectStore): Promise<string> {
  const ranges = await listRanges(store, (await listWalFolders(store)).slice(-1));
  return `${(await listClaims(store)).at(-1)} ${ranges.at(-1)?.key}`;
}

/** Throws if a cluster writes to the archive. The repository is watched, because no clock can be trusted for this. */
async function refuseIfInUse(store: ObjectStore, options: DeletionOptions, signal: AbortSignal): Promise<void> {
  const { archive, clock, onProgress } = options;
  onProgress(`Watching the archive for ${WATCH.timeoutMs / 1000} s, to check that no cluster writes to it`);
  const before = await readLastWrites(store);
  const hasChanged = await pollUntil(async () => await readLastWrites(store) !== before || null, {
    ...WATCH,
    clock,
    signal,
  });
  signal.throwIfAborted();
  if (!hasChanged) return;
  throw new Error(
    `A running cluster writes to archive ${archive}, so nothing was deleted. ` +
      "If that cluster is a copy, stop it or run pgraft ctl backup off on it, and try again",
  );
}

/** Deletes an archive, unless the operator declines. Returns whether it was deleted. A failure can be retried. */
export async function deleteArchive(source: ArchiveSource, options: DeletionOptions): Promise<boolean> {
  const { archive, confirm, onProgress } = options;
  using access = await accessSource(source);
  const repository = openForRestore(access, await readSourceKeys(source), options);
  const ids = await requireArchives(access, repository, archive);
  if (!await hasRestorableArchive(repository, ids.filter((id) => id !== archive))) {
    throw new Error(
      `No other archive in ${access.name} has a restorable backup, so archive ${archive} was not deleted. ` +
        "Wait for a backup in the cluster's current archive, or delete the whole repository with the storage's tools",
    );
  }
  if (!await confirm(await describeDeletion(repository, archive))) return false;

  const store = repository.archive(archive);
  await refuseIfInUse(store, options, source.signal);
  onProgress(`Deleting archive ${archive}`);
  await destroy(`Deleting archive ${archive}`, { kind: "operator", command: "pgraft archive delete" }, async () => {
    await removeArchive(store, []);
    await removeEndNotice(access, archive);
  });
  // Deletions in an unmounted directory appear to succeed.
  await requireArchives(access, repository, null);
  return true;
}
