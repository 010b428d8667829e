/**
 * Fetches a base backup of another server into the staging directory, and verifies it. It prefers pg_basebackup, and
 * falls back on a stream from the source's agent. The live data directory is not touched here.
 *
 * @module
 */
import { join } from "node:path";
import { type HostPort, messageOf, readTextFileIfExists } from "../../../base/mod.ts";
import { libpqParameters, type ReplicationLogin, writePassFile } from "../config/replication_login.ts";
import { conninfo } from "../config/syntax.ts";
import { commandFailed } from "../host/command_errors.ts";
import { readControl } from "../host/control_file.ts";
import type { DataDir } from "../host/data_dir.ts";
import { dataMajor } from "../host/data_state.ts";
import { createPrivateDir } from "../host/disk.ts";
import { InstanceError } from "../host/errors.ts";
import { clientEnvironment } from "../host/session_settings.ts";
import type { SubprocessResult } from "../host/subprocess.ts";
import { findDamagedDatabase } from "../wal/database_copies.ts";
import { backupLabelStartLsn } from "../wal/wal.ts";
import { noSpaceForClone, writeBackup } from "./receive_backup.ts";

/** A clone that runs for a week is considered stuck. */
const CLONE_TIMEOUT_MS = 7 * 24 * 3_600_000;
const KIB = 1024;

// pg_basebackup has no machine-readable output.
/** Captures the kilobytes copied, the total, and the number of tablespaces. */
const PROGRESS = /(\d+)\/(\d+) kB \(.*?\), \d+\/(\d+) tablespace/g;
const DIRECTORY_IN_USE = /directory ".*" exists but is not empty/;
/** A message of the server, in any language: libpq puts two spaces after the severity. */
const SERVER_MESSAGE = /^[^:\n]+: {2}.*\n/m;
/**
 * With `--verbose`, this is printed after the size estimate and before the first file is received. The first progress
 * report does not mark that point: it comes up to a second into the copy.
 */
const END_OF_ESTIMATE = /^pg_basebackup: (starting background WAL receiver|error)/m;
/** Only this much of the output is searched for a warning. */
const MAX_EARLY_CHARS = 8192;

export interface CloneOptions extends ReplicationLogin {
  /** Where to copy from. */
  readonly source: HostPort;
  /** The expected system identifier; null accepts any. */
  readonly systemId: string | null;
  /** This member's slot on the source, which retains the WAL that the clone needs until it starts streaming. */
  readonly slotName?: string;
  /** Awaited before the former data is set aside as `.pgraft-old`. */
  readonly beforeReplacing?: () => Promise<void>;
  /** Cancels the clone. */
  readonly signal?: AbortSignal;
  /** Called with the progress. */
  readonly onProgress?: (doneBytes: number, totalBytes: number) => void;
  /** Requests a backup stream from the source's agent, in place of pg_basebackup. */
  readonly openBackup?: (signal: AbortSignal | undefined) => AsyncIterable<Uint8Array>;
}

/** Fills the staging directory with a verified backup. After a failure, the caller must remove that directory. */
export async function fetchClone(data: DataDir, options: CloneOptions): Promise<void> {
  await data.clearStaging();
  await createPrivateDir(data.staging);
  await writePassFile(data, options, options.source);

  await copyFromSource(data, options);
  await checkIdentity(data, options);
  await refuseDamagedDatabase(data, options.signal);
}

/**
 * Copies with pg_basebackup. Uses the agent instead if that program is missing, would skip a file, or finds a
 * tablespace's location occupied.
 */
async function copyFromSource(data: DataDir, options: CloneOptions): Promise<void> {
  const { openBackup, source } = options;
  const { staging } = data;
  const { binaries } = data.options;
  const from = `${source.host}:${source.port}`;

  if (binaries.hasBaseBackup) {
    const result = await runBaseBackup(data, options);
    if (result.code === 0) return;

    // Only a backup from the agent follows links, or relocates a tablespace whose directory the old data occupies.
    const needsAgent = findEarlyWarning(result.stderr) !== null || DIRECTORY_IN_USE.test(result.stderr);
    const canRetryFromAgent = openBackup !== undefined && needsAgent;
    if (!canRetryFromAgent) {
      throw commandFailed(`Cloning from ${from}`, result, "The data directory was not replaced");
    }
    await data.clearStaging();
    await createPrivateDir(staging);
  }

  if (!openBackup) {
    throw new InstanceError(
      "no_binaries",
      `pg_basebackup was not found in "${binaries.dir}". Install the PostgreSQL ${binaries.major} client package`,
    );
  }

  await copyFromAgent(data, openBackup, from, options);
}

/** Receives the backup from the source's agent. `from` names the source in errors. */
async function copyFromAgent(
  data: DataDir,
  openBackup: NonNullable<CloneOptions["openBackup"]>,
  from: string,
  { systemId, signal, onProgress }: CloneOptions,
): Promise<void> {
  const { staging, walDisk } = data;
  await walDisk.place(staging);
  try {
    await writeBackup(data, staging, openBackup(signal), { systemId, from, onProgress });
  } catch (error) {
    // Check for cancellation first, because it can surface as any error of the stream.
    if (signal?.aborted) throw new InstanceError("aborted", `Cloning from ${from} was aborted`);
    const hasSpecificCause = error instanceof InstanceError && error.code !== "command_failed";
    if (hasSpecificCause) throw error;
    throw new InstanceError(
      "command_failed",
      `Cloning through pgraft on ${from} failed: ${messageOf(error)}. The data directory was not replaced`,
    );
  }
}

/**
 * Finds a warning that the server has sent while it estimated the backup's size. That is how it announces a symbolic
 * link or special file, which it skips without failing. Later warnings, such as those of checksums, have other causes.
 */
function findEarlyWarning(output: string): string | null {
  const [estimate = ""] = output.split(END_OF_ESTIMATE, 1);
  return SERVER_MESSAGE.exec(estimate)?.[0] ?? null;
}

/**
 * Runs pg_basebackup and reports its progress. It is stopped as soon as it announces more data than fits, which throws,
 * or at an early warning, which is returned as a failure.
 */
async function runBaseBackup(
  data: DataDir,
  { source, replicationUser, slotName, signal, onProgress }: CloneOptions,
): Promise<SubprocessResult> {
  const freeBytes = await data.diskFreeBytes({ withWal: false });
  const walDir = await data.walDisk.newDirectory();
  // This application name is never a synchronous standby's, so the clone cannot confirm commits.
  const server = conninfo(libpqParameters(data, source, { user: replicationUser, applicationName: "pgraft_clone" }));

  const args = ["-D", data.staging, "-X", "stream", "--checkpoint=fast", "--no-password", "-d", server];
  args.push("--progress", "--verbose");
  if (walDir) args.push("--waldir", walDir);
  if (slotName) args.push("--slot", slotName);

  const diskTooSmall = new AbortController();
  const readProgress = (text: string): void => {
    const latest = [...text.matchAll(PROGRESS)].at(-1);
    if (!latest) return;
    const [, doneKib, totalKib, tablespaces] = latest;
    const totalBytes = Number(totalKib) * KIB;
    onProgress?.(Number(doneKib) * KIB, totalBytes);

    // With several tablespaces, the total includes data for other disks.
    const isSingleDisk = tablespaces === "1";
    if (isSingleDisk && freeBytes !== null && totalBytes > freeBytes) {
      diskTooSmall.abort(noSpaceForClone(data, totalBytes, freeBytes));
    }
  };

  const warned = new AbortController();
  let earlyOutput = "";
  const readOutput = (text: string): void => {
    if (earlyOutput.length < MAX_EARLY_CHARS) earlyOutput += text;
    if (findEarlyWarning(earlyOutput) !== null) warned.abort();
    readProgress(text);
  };
  const stops = [diskTooSmall.signal, warned.signal];
  const { PGOPTIONS } = clientEnvironment(data.options.binaries.major, "member");

  try {
    const result = await data.run("pg_basebackup", args, {
      // The server's configuration may hide warnings, or send debug messages.
      env: { PGOPTIONS: `${PGOPTIONS} -c client_min_messages=warning` },
      // Its WAL streamer outlives a dead agent and holds the slot. The next clone finds it by this directory.
      directory: data.staging,
      timeoutMs: CLONE_TIMEOUT_MS,
      signal: AbortSignal.any(signal ? [...stops, signal] : stops),
      onStderr: readOutput,
    });
    if (!warned.signal.aborted) return result;
  } catch (error) {
    // Report the lack of space instead of the generic abort that it has caused.
    diskTooSmall.signal.throwIfAborted();
    if (!warned.signal.aborted || signal?.aborted) throw error;
  }
  return { code: 1, stdout: "", stderr: findEarlyWarning(earlyOutput) ?? "" };
}

/** Checks the backup's major version and system identifier. */
async function checkIdentity(data: DataDir, options: CloneOptions): Promise<void> {
  const { staging } = data;
  const { binaries } = data.options;
  // A newer pg_basebackup copies an older server without complaint.
  const major = await dataMajor(staging);
  if (major !== binaries.major) {
    throw new InstanceError(
      "bad_version",
      `The cloned data is from PostgreSQL ${major}, but the binaries in "${binaries.dir}" are version ` +
        `${binaries.version}. Use the same major version on all nodes`,
    );
  }

  const control = await readControl(staging);
  if (!control.ok) {
    throw new InstanceError("unreadable_data", `Invalid pg_control in the clone: ${control.reason}. Clone again`);
  }
  if (options.systemId === null || options.systemId === control.value.systemId) return;
  throw new InstanceError(
    "foreign_data",
    `The server at ${options.source.host}:${options.source.port} has system identifier ${control.value.systemId}, ` +
      `expected ${options.systemId}. Check the address`,
  );
}

/** Rejects a backup that a concurrent CREATE DATABASE or SET TABLESPACE has corrupted. */
async function refuseDamagedDatabase({ staging, options }: DataDir, signal: AbortSignal | undefined): Promise<void> {
  const label = await readTextFileIfExists(join(staging, "backup_label"));
  const startLsn = backupLabelStartLsn(label);
  const control = await readControl(staging);
  // Neither is expected: both copy methods write a label, and `checkIdentity()` has validated pg_control.
  if (startLsn === null || !control.ok) return;
  const wal = { source: staging, segmentBytes: control.value.segmentBytes, startLsn, major: options.binaries.major };
  const damage = await findDamagedDatabase(wal, signal);
  if (damage !== null) throw new InstanceError("command_failed", `${damage}. Clone again`);
}
