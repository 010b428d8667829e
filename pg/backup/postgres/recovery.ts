/**
 * Restores a database: unpacks a base backup, and runs a temporary PostgreSQL that replays the archived WAL up to the
 * recovery target. The restore of a node can be interrupted in either phase, and resumes where it stopped.
 *
 * @module
 */
import { join, resolve } from "node:path";
import { listNames, type Lsn, pathExists, readTextFileIfExists, removeIfExists } from "../../../base/mod.ts";
import { type Instance, killProcessesIn, readControl, runCommand, writeDurably } from "../../instance/mod.ts";
import { formatWalHistory, type RestorePlan } from "../archive/mod.ts";
import type { RestoreDestination } from "./destination.ts";
import { countUnpacked } from "./journal.ts";
import type { BackupManifest } from "./manifest.ts";
import { type RecoveredState, runReplay } from "./replay.ts";
import type { TemporaryServerOptions } from "./temporary_server.ts";
import { unpackBackup } from "./unpack.ts";
import { ReplayFailure, WalFeed } from "./wal_feed.ts";

/** The maximum number of PostgreSQL starts for one replay. See {@linkcode replayWithRestarts}. */
const MAX_STARTS = 5;
/** Holds the identity of a resumable replay. PostgreSQL ignores the content, and removes the file at promotion. */
const SIGNAL_FILE = "recovery.signal";
const SYNC_TIMEOUT_MS = 86_400_000;
const INCLUDE = /^\s*include(?:_dir)?[\s=]*'([^']+)'/i;

/** Identifies a replay. It can't be undone, so it may resume only with the same backup, history and recovery target. */
function identityOfReplay({ backup, wal, stop }: RestorePlan): string {
  return JSON.stringify([backup.id, backup.manifestDigest, formatWalHistory(wal.history), stop]);
}

/** Whether a directory holds an unfinished replay of this plan. */
async function isReplaying(plan: RestorePlan, dataDir: string): Promise<boolean> {
  if (await readTextFileIfExists(join(dataDir, SIGNAL_FILE)) !== identityOfReplay(plan)) return false;
  // Somebody may have emptied a tablespace's directory between two runs, and PostgreSQL would not notice.
  for (const name of await listNames(join(dataDir, "pg_tblspc"))) {
    if ((await listNames(join(dataDir, "pg_tblspc", name))).length === 0) return false;
  }
  return true;
}

/** Where the next start of PostgreSQL begins to replay. */
async function redoLsnOf({ backup }: RestorePlan, dataDir: string): Promise<Lsn> {
  if (await pathExists(join(dataDir, "backup_label"))) return backup.startLsn;
  const control = await readControl(dataDir);
  // The backup's start is a safe fallback, because replay never begins before it.
  return control.ok ? control.value.redoLsn : backup.startLsn;
}

/** Comments out includes of files that are not in the backup, without which PostgreSQL would refuse to start. */
async function disableMissingIncludes({ dataDir, onProgress }: RestoreDestination): Promise<void> {
  const file = join(dataDir, "postgresql.conf");
  const lines = (await Deno.readTextFile(file)).split("\n");
  for (const [index, line] of lines.entries()) {
    const [, path] = INCLUDE.exec(line) ?? [];
    if (path === undefined || await pathExists(resolve(dataDir, path))) continue;
    onProgress(
      `Warning: postgresql.conf includes ${path}, which is not in the backup. ` +
        "The include directive was commented out",
    );
    lines[index] = `# pgraft: ${line}`;
    await Deno.writeTextFile(file, lines.join("\n"));
  }
}

/** Makes a restored directory durable, with its tablespaces. */
async function syncRestoredData({ binaries, dataDir, signal }: RestoreDestination): Promise<void> {
  const { code, stderr } = await runCommand(join(binaries.dir, "initdb"), ["--sync-only", "-D", dataDir], {
    timeoutMs: SYNC_TIMEOUT_MS,
    signal,
  });
  if (code !== 0) throw new Error(`Could not sync ${dataDir} to disk: ${stderr.trim()}. Check the disk`);
}

/** Unpacks the backup, and prepares the data directory for archive recovery. */
async function prepareReplay(
  plan: RestorePlan,
  manifest: BackupManifest,
  destination: RestoreDestination,
  skippedFiles: BackupManifest["files"],
): Promise<void> {
  await unpackBackup(plan, manifest, destination);
  for (const { path, bytes } of skippedFiles) {
    using file = await Deno.open(join(destination.dataDir, path), { create: true, write: true, mode: 0o600 });
    await file.truncate(bytes);
  }

  // The restored server must not write to the original cluster's archive, whatever `ALTER SYSTEM` has set.
  const autoConf = join(destination.dataDir, "postgresql.auto.conf");
  await Deno.writeTextFile(autoConf, (await Deno.readTextFile(autoConf)).replaceAll(/^\s*archive_.*/gim, ""));
  await disableMissingIncludes(destination);

  // PostgreSQL syncs all files too, but only logs a failure.
  const isResumable = destination.purpose === "node";
  if (isResumable) await syncRestoredData(destination);
  // The signal file comes last, because its content tells a later run that the preparation is complete.
  await writeDurably(join(destination.dataDir, SIGNAL_FILE), isResumable ? identityOfReplay(plan) : "");
}

/**
 * Restores a plan into a directory, which then holds a primary that was shut down cleanly. The directory must be empty,
 * unless {@linkcode installRestore} has kept it.
 *
 * @param skippedFiles Files that the caller removed from the manifest. The WAL refers to them, so they become sparse.
 */
export async function restoreDatabase(
  plan: RestorePlan,
  manifest: BackupManifest,
  destination: TemporaryServerOptions,
  skippedFiles: BackupManifest["files"] = [],
): Promise<RecoveredState> {
  if (await isReplaying(plan, destination.dataDir)) {
    // After a reboot, the PID of the previous server may belong to another process.
    await removeIfExists(join(destination.dataDir, "postmaster.pid"));
  } else {
    await prepareReplay(plan, manifest, destination, skippedFiles);
  }

  const redoLsn = await redoLsnOf(plan, destination.dataDir);
  await using feed = new WalFeed(plan, destination, redoLsn);
  const state = await replayWithRestarts(plan, manifest.superuser, destination, feed);

  // If an earlier run has replayed all commits, the time of the restored state is unknown.
  const isResumed = redoLsn > plan.backup.endLsn;
  if (state.atMs === null && isResumed) {
    destination.onProgress(
      "Warning: the resumed restore replayed no commits, so the time it reached is unknown. " +
        "Check the restored configuration and API tokens",
    );
  }
  return state;
}

/**
 * Replays the WAL, and restarts PostgreSQL after the two failures that a restart fixes:
 *
 * - No record follows the recovery target. The plan has shown that the WAL covers it, so replaying all WAL is correct.
 * - The primary raised `max_prepared_transactions`. The next start takes the new value from pg_control.
 */
async function replayWithRestarts(
  plan: RestorePlan,
  superuser: string,
  destination: TemporaryServerOptions,
  feed: WalFeed,
): Promise<RecoveredState> {
  let { stop } = plan;
  for (let starts = 1;; starts++) {
    const result = await runReplay(plan, superuser, destination, feed, stop);
    if (result.kind === "promoted") return result.state;

    if (result.cause === "other" || starts === MAX_STARTS) {
      // The files may be the cause, so the next restore starts over.
      await removeIfExists(join(destination.dataDir, SIGNAL_FILE));
      throw new ReplayFailure(`PostgreSQL could not recover backup ${plan.backup.id}: ${result.errors}`);
    }
    if (result.cause === "wal_ended_before_target") stop = { kind: "latest" };
  }
}

/** Runs `fill` in a node's staging directory, and installs the result. A failed run's files are kept if resumable. */
export async function installRestore(
  data: Instance["data"],
  plan: RestorePlan,
  destination: Pick<RestoreDestination, "onProgress">,
  fill: (dataDir: string) => Promise<RecoveredState>,
): Promise<RecoveredState> {
  const canResume = async (): Promise<boolean> =>
    await countUnpacked(plan, data.staging) > 0 || await isReplaying(plan, data.staging);
  // A previous run that was killed may have left its PostgreSQL running.
  await killProcessesIn(data.staging);
  if (await canResume()) {
    destination.onProgress(`Resuming the interrupted restore in ${data.staging}`);
  }

  try {
    return await data.install(fill, canResume);
  } catch (error) {
    if (await canResume()) {
      destination.onProgress(`The unpacked files were kept in ${data.staging}. Run the same command again to resume`);
    }
    throw error;
  }
}
