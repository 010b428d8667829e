/**
 * Fills an empty staging directory with pg_basebackup, which needs much less CPU time than the agents' stream. It is only
 * a shortcut: whatever goes wrong, the comparison of protocol.ts continues from what it leaves, and reports the cause.
 *
 * @module
 */
import { join } from "node:path";
import { type HostPort, messageOf, Scope, WorkerThreads } from "../../../base/mod.ts";
import { libpqParameters, type ReplicationLogin, writePassFile } from "../config/replication_login.ts";
import { conninfo } from "../config/syntax.ts";
import { faultLines } from "../host/command_errors.ts";
import type { DataDir } from "../host/data_dir.ts";
import { dataMajor } from "../host/data_state.ts";
import { createPrivateDir, RESERVED_BYTES } from "../host/disk.ts";
import { killProcessesIn } from "../host/processes.ts";
import { clientEnvironment } from "../host/session_settings.ts";
import type { ReceiveOptions } from "./receiver.ts";
import type { CloneFunctions } from "./thread_main.ts";

/** A copy that runs for a week is considered stuck. */
const TIMEOUT_MS = 7 * 24 * 3_600_000;
const KIB = 1024;
/** The first version whose server can compress a base backup. */
const FIRST_COMPRESSING_MAJOR = 15;

// pg_basebackup has no machine-readable output.
/** Captures the kilobytes copied, and the total. */
const PROGRESS = /(\d+)\/(\d+) kB/g;
/**
 * A message of the server, in any language: libpq puts two spaces after the severity. A warning is the only sign that a
 * symbolic link was skipped.
 */
const SERVER_MESSAGE = /^[^:\n]+: {2}.*\n/m;
/** A message may arrive in parts, so this much of the output is kept. */
const KEPT_CHARS = 8192;

/** How pg_basebackup reaches the source. */
export interface FirstCopySource extends ReplicationLogin {
  readonly address: HostPort;
  /** This member's slot on the source, which retains the WAL that the clone needs until it starts streaming. */
  readonly slotName?: string;
}

type FirstCopyOptions = Pick<ReceiveOptions, "systemId" | "signal" | "onProgress">;

/** Returns whether the staging directory is now a complete and verified backup. */
export async function tryFirstCopy(
  data: DataDir,
  source: FirstCopySource,
  options: FirstCopyOptions,
): Promise<boolean> {
  try {
    await createPrivateDir(data.staging);
    await writePassFile(data, source, source.address);
    await runBaseBackup(data, source, options);
    await verify(data, options);
    return true;
  } catch (error) {
    await killProcessesIn(data.staging);
    data.options.log("info", "first_copy_incomplete", "pg_basebackup did not complete the clone", {
      reason: messageOf(error),
    });
    return false;
  }
}

/** Runs pg_basebackup and reports its progress. It is stopped at a warning, or if it announces more data than fits. */
async function runBaseBackup(
  data: DataDir,
  { address, replicationUser, slotName }: FirstCopySource,
  { signal, onProgress }: FirstCopyOptions,
): Promise<void> {
  const freeBytes = await data.diskFreeBytes({ withWal: false }) ?? Infinity;
  const walDir = await data.walDisk.newDirectory();
  // This application name is never a synchronous standby's, so the clone cannot confirm commits.
  const server = conninfo(libpqParameters(data, address, { user: replicationUser, applicationName: "pgraft_clone" }));
  const args = ["-D", data.staging, "-X", "stream", "--checkpoint=fast", "--no-password", "-d", server];
  args.push("--progress", "--no-clean");
  // pg_basebackup decompresses it again. If either build lacks zstd, it fails at once, and the comparison takes over.
  if (data.options.binaries.major >= FIRST_COMPRESSING_MAJOR) args.push("--compress=server-zstd:1");
  if (walDir) args.push("--waldir", walDir);
  if (slotName) args.push("--slot", slotName);

  const stop = new AbortController();
  let output = "";
  const readOutput = (text: string): void => {
    const [message] = SERVER_MESSAGE.exec(output + text) ?? [];
    if (message !== undefined) stop.abort(new Error(message.trim()));
    output = (output + text).slice(-KEPT_CHARS);

    const [, doneKib, totalKib] = [...text.matchAll(PROGRESS)].at(-1) ?? [];
    if (totalKib === undefined) return;
    const [doneBytes, totalBytes] = [Number(doneKib) * KIB, Number(totalKib) * KIB];
    onProgress?.({ doneBytes, sentBytes: doneBytes, totalBytes });
    if (totalBytes + RESERVED_BYTES > freeBytes) stop.abort(new Error("The database does not fit on the disk"));
  };

  const { PGOPTIONS } = clientEnvironment(data.options.binaries.major, "member");
  const { code, stderr } = await data.run("pg_basebackup", args, {
    // The server's configuration may hide warnings, or send debug messages.
    env: { PGOPTIONS: `${PGOPTIONS} -c client_min_messages=warning` },
    // Its WAL streamer outlives a dead agent and holds the slot. The next clone finds it by this directory.
    directory: data.staging,
    timeoutMs: TIMEOUT_MS,
    signal: AbortSignal.any(signal ? [stop.signal, signal] : [stop.signal]),
    onStderr: readOutput,
  }).finally(() => stop.signal.throwIfAborted());
  if (code !== 0) throw new Error(faultLines(stderr));
}

/** Checks the backup's major version, system identifier and WAL. */
async function verify(data: DataDir, { systemId, signal }: FirstCopyOptions): Promise<void> {
  const { staging: target, options: { binaries: { major } } } = data;
  // A newer pg_basebackup copies an older server without complaint.
  if (await dataMajor(target) !== major) throw new Error("The source has another major version");
  const isOtherCluster = systemId !== null && systemId !== (await data.control(target))?.systemId;
  if (isOtherCluster) throw new Error("The source has another system identifier");

  await using threads = new WorkerThreads<CloneFunctions>("clone.js");
  await using scope = new Scope(signal);
  scope.onAbort(() => threads.cancel());
  await threads.call("checkBackupWal", { target, label: await Deno.readTextFile(join(target, "backup_label")), major });
}
