/**
 * The step of an ejection that turns a standby, or a crashed primary, into a cleanly stopped primary. It uses only
 * files and signals, so it works even if nobody can log in.
 *
 * @module
 */
import { join } from "node:path";
import { formatLsn, present, removeIfExists, sendSignal } from "../../base/mod.ts";
import { runCommand, settingFlags } from "./host/subprocess.ts";
import { writeStandbySignal } from "./host/data_dir.ts";
import { writeDurably } from "./host/disk.ts";
import { InstanceError } from "./host/errors.ts";
import { holdsWithin } from "./host/polling.ts";
import type { Instance } from "./instance.ts";
import type { FoundWalEnd } from "./wal/wal.ts";

/** Recovery time grows with the amount of WAL, so only a recovery that runs for a week is considered stuck. */
const RECOVERY_TIMEOUT_MS = 7 * 24 * 3_600_000;
const RECOVERY_POLL_MS = 20;
/** The recovering server's `cluster_name`. A later attempt recognizes an orphaned server by it in process titles. */
export const RECOVERY_NAME = "pgraft_eject";
/** Runs a command with its output appended to the file `$1`, so that the server does not depend on this process. */
const RUN_SCRIPT = 'log=$1; shift; exec "$@" </dev/null >>"$log" 2>&1';

/**
 * Isolates the recovering server. `archive_mode` is unchanged, so that the WAL and the new history file are kept for
 * the user's `archive_command`.
 */
const RECOVERY_SETTINGS = {
  hot_standby: "off",
  listen_addresses: "",
  ssl: "off",
  restore_command: "exit 1",
  recovery_min_apply_delay: "0",
  recovery_end_command: "",
  archive_cleanup_command: "",
  archive_command: "",
  archive_library: "",
  max_worker_processes: "0",
  max_logical_replication_workers: "0",
  autovacuum: "off",
  restart_after_crash: "off",
  logging_collector: "off",
  log_destination: "stderr",
  cluster_name: RECOVERY_NAME,
};

/** What the recovery needs from its caller. */
export interface EjectRecoveryOptions {
  /** The highest timeline that the cluster has assigned to a primary. */
  readonly newestTimeline: number;
  /** Receives each message for the operator. */
  readonly note: (line: string) => Promise<void>;
}

/**
 * Replays all WAL (R13), ends recovery on a timeline above all of the cluster's (R17), and shuts down cleanly.
 *
 * It is an archive recovery with an empty archive, which finishes at the end of `pg_wal`. A standby would not
 * do: without hot standby it refuses to start if it has a logical slot. PostgreSQL reads its signal files once, so the
 * standby signal is absent only for the start. Meanwhile any other start fails, because it has no `restore_command`.
 */
export async function endRecovery(instance: Instance, { newestTimeline, note }: EjectRecoveryOptions): Promise<void> {
  const { data, wal, serverLog } = instance;
  const end = await scanToWalEnd(instance);
  const timeline = Math.max(newestTimeline, end.timeline, await wal.newestTimeline()) + 1;
  await note(`Replaying the WAL up to ${formatLsn(end.lsn)}; PostgreSQL logs to ${serverLog.path}`);
  const targetTimeline = await timelineToFollow(instance, end);
  await serverLog.open();
  // PostgreSQL takes the first timeline ID without a history file. Placeholder files make it skip the cluster's IDs, so
  // that this server's WAL is never mistaken for the cluster's.
  await wal.createFillerHistory(timeline);
  await writeDurably(data.file("recovery.signal"), "");
  try {
    await removeIfExists(data.file("standby.signal"));
    await runRecovery(instance, targetTimeline);
  } finally {
    await writeStandbySignal(data.path);
  }

  // Success is judged by the files: the new timeline has a history file, and pg_control shows a clean shutdown.
  const fork = await wal.history(timeline);
  if (fork === null || (await data.control())?.controlState !== "shut down") {
    throw new InstanceError(
      "start_failed",
      `PostgreSQL did not finish the recovery of "${data.path}"; its log ends with: ${await serverLog.tail()}`,
    );
  }
  if (fork.switchLsn >= end.lsn) return await note(`Recovery completed on timeline ${timeline}`);
  await note(`Warning: recovery ended early at ${formatLsn(fork.switchLsn)}, so later commits are missing`);
}

/** Reads the WAL from the last checkpoint to its end. `findWalEnd()` works in steps, so it is called until done. */
export async function scanToWalEnd({ wal }: Instance): Promise<FoundWalEnd> {
  wal.forgetSearch();
  for (;;) {
    const end = await wal.findWalEnd({ run: RECOVERY_NAME, replayLsn: null });
    if (end !== "reading") return present(end, "the pg_control of a whole copy");
  }
}

/**
 * Chooses `recovery_target_timeline`: normally the timeline of the last record. An interrupted promotion may have left
 * a segment without its history file, so this takes the newest timeline that has one, or else the one in pg_control.
 */
async function timelineToFollow({ data, wal }: Instance, end: FoundWalEnd): Promise<number | "current"> {
  const { timeline, minRecoveryTimeline } = present(await data.control(), "the pg_control of a whole copy");
  const currentTimeline = Math.max(timeline, minRecoveryTimeline);
  for (let candidate = end.timeline; candidate > currentTimeline; candidate--) {
    if (await wal.history(candidate) !== null) return candidate;
  }
  return "current";
}

/** Starts the server, and shuts it down once recovery has finished. Resolves when it has exited, for any reason. */
async function runRecovery(instance: Instance, targetTimeline: number | "current"): Promise<void> {
  const { data, serverLog } = instance;
  const hbaFile = join(data.runDir, "eject_hba.conf");
  await writeDurably(hbaFile, "local all all reject\n");
  const flags = settingFlags(Object.entries({
    ...RECOVERY_SETTINGS,
    ...await data.recoverySettings(),
    recovery_target_timeline: targetTimeline,
    hba_file: hbaFile,
    unix_socket_directories: `"${data.socketDir}"`,
  }));
  const command = [join(data.options.binaries.dir, "postgres"), "-D", data.path, ...flags];
  let hasExited = false;
  const exited = runCommand("/bin/sh", ["-c", RUN_SCRIPT, "sh", serverLog.path, ...command], {
    timeoutMs: RECOVERY_TIMEOUT_MS,
  }).finally(() => {
    hasExited = true;
  });
  // The result of the polling is not needed, because the command has the same timeout.
  const stopWhenReady = holdsWithin(
    RECOVERY_TIMEOUT_MS,
    () => hasExited || stopIfRecovered(instance),
    RECOVERY_POLL_MS,
  );
  await Promise.all([exited, stopWhenReady]);
}

/** Requests a fast shutdown if recovery has finished, and returns whether it did. Also restores standby.signal. */
async function stopIfRecovered({ data, processes }: Instance): Promise<boolean> {
  const postmaster = await processes.postmaster();
  if (postmaster === null) return false;

  // Restore the file as early as possible, so that a start after a crash yields a standby again (R25).
  const status = await processes.status(postmaster.pid);
  const hasReadSignalFiles = status === "standby" || status === "ready";
  if (hasReadSignalFiles) await writeStandbySignal(data.path);
  if (status !== "ready") return false;
  sendSignal(postmaster.pid, "SIGINT");
  return true;
}
