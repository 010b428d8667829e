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
import { pollFor } from "./host/polling.ts";
import type { Instance } from "./instance.ts";
import type { FoundWalEnd } from "./wal/wal.ts";

/** Recovery takes as long as the WAL is. One that runs for a week is considered stuck. */
const RECOVERY_TIMEOUT_MS = 7 * 24 * 3_600_000;
const RECOVERY_POLL_MS = 20;
/** The recovering server's `cluster_name`. A later attempt recognizes an orphaned server by it in process titles. */
export const RECOVERY_NAME = "pgraft_eject";
/** The output goes to a file, so that the server does not depend on this process. */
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
  /** The highest timeline that the cluster has granted. */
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
  const followed = await timelineToFollow(instance, end);
  await serverLog.open();
  await wal.createFillerHistory(timeline);
  await writeDurably(data.file("recovery.signal"), "");
  try {
    await removeIfExists(data.file("standby.signal"));
    await runRecovery(instance, followed);
  } finally {
    await writeStandbySignal(data.path);
  }

  const fork = await wal.history(timeline);
  if (fork === null || (await data.control())?.controlState !== "shut down") {
    throw new InstanceError(
      "start_failed",
      `PostgreSQL did not finish the recovery of "${data.path}"; its log ends with: ${await serverLog.tail()}`,
    );
  }
  if (fork.switchLsn >= end.lsn) return await note(`Recovery has ended on timeline ${timeline}`);
  await note(`Warning: recovery has ended early, at ${formatLsn(fork.switchLsn)}, so later commits are missing`);
}

/** Reads the WAL from the last checkpoint to its end. */
export async function scanToWalEnd({ wal }: Instance): Promise<FoundWalEnd> {
  wal.forgetSearch();
  for (;;) {
    const end = await wal.findWalEnd({ run: RECOVERY_NAME, replayLsn: null });
    if (end !== "reading") return present(end, "the pg_control of a whole copy");
  }
}

/** The timeline of the last record. An interrupted promotion may have left a segment without its history file. */
async function timelineToFollow({ data, wal }: Instance, end: FoundWalEnd): Promise<number | "current"> {
  const { timeline, minRecoveryTimeline } = present(await data.control(), "the pg_control of a whole copy");
  for (let candidate = end.timeline; candidate > Math.max(timeline, minRecoveryTimeline); candidate--) {
    if (await wal.history(candidate) !== null) return candidate;
  }
  return "current";
}

/** Starts the server, and shuts it down once recovery has finished. Resolves when it has exited, for any reason. */
async function runRecovery({ data, processes, serverLog }: Instance, followed: number | "current"): Promise<void> {
  const hbaFile = join(data.runDir, "eject_hba.conf");
  await writeDurably(hbaFile, "local all all reject\n");
  const flags = settingFlags(Object.entries({
    ...RECOVERY_SETTINGS,
    ...await data.recoverySettings(),
    recovery_target_timeline: followed,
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
  const stopWhenReady = pollFor(RECOVERY_TIMEOUT_MS, async () => {
    if (hasExited) return true;
    const postmaster = await processes.postmaster();
    if (postmaster === null) return null;

    // In either state the server has read its signal files, so standby.signal can be restored (R25).
    const status = await processes.status(postmaster.pid);
    if (status === "standby" || status === "ready") await writeStandbySignal(data.path);
    if (status !== "ready") return null;
    sendSignal(postmaster.pid, "SIGINT");
    return true;
  }, RECOVERY_POLL_MS);
  await Promise.all([exited, stopWhenReady]);
}
