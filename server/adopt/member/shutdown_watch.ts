/**
 * Learns the LSN at which a remote source shuts down, without any access to its machine.
 *
 * A server that shuts down cleanly sends all its WAL to its replication clients, and nothing follows the shutdown
 * checkpoint. So this module connects pg_receivewal while the source is running, and reads every record. If the last
 * one before the connection closes is not a shutdown checkpoint, the network failed or the source crashed.
 *
 * @module
 */
import { join } from "node:path";
import { destroyPath, type Lsn, messageOf, pause, systemClock } from "../../../base/mod.ts";
import {
  createPrivateDir,
  InstanceError,
  lastLines,
  listWalFiles,
  requireLsn,
  runCommand,
  segmentOf,
  segmentOfName,
  WalReader,
  type WalRecord,
} from "../../../pg/instance/mod.ts";
import { MEMBER_WAIT_MS } from "../messages.ts";
import type { ForeignServer } from "./foreign_server.ts";
import { DOWNTIME_WAIT_MS, waitOnMember } from "./machine.ts";

/** The scratch directory is laid out like a data directory, as `WalReader` expects. */
const WAL_DIR = "pg_wal";
const POLL_MS = 50;
const READ_BYTES = 64 * 2 ** 20;
/**
 * Identifies a shutdown checkpoint record: RM_XLOG_ID and XLOG_CHECKPOINT_SHUTDOWN. Its redo pointer is its own LSN,
 * and follows the record header (24 bytes) and the data header (2 bytes).
 */
const SHUTDOWN = { manager: 0, operation: 0, redoAt: 26 };

export function isShutdownCheckpoint({ manager, operation }: WalRecord): boolean {
  return manager === SHUTDOWN.manager && operation === SHUTDOWN.operation;
}

interface WatchOptions {
  /** Where the received WAL is stored temporarily. */
  readonly workDir: string;
  readonly segmentBytes: number;
  /** Identifies the connection in `pg_stat_replication`, so it must be unique. */
  readonly applicationName: string;
  /** Called once a shutdown can no longer be missed. */
  readonly onReady: () => Promise<void>;
}

interface ReceiverStatus {
  /** Why pg_receivewal has exited, or null while it runs. Only {@linkcode watchForShutdown} sets it. */
  exitReason: string | null;
}

/** Waits until the source shuts down, and returns the LSN of its shutdown checkpoint. Throws if there is none. */
export async function watchForShutdown(source: ForeignServer, options: WatchOptions): Promise<Lsn> {
  const { workDir, segmentBytes, applicationName, onReady } = options;
  const scratch = await Deno.makeTempDir({ dir: workDir });
  const walDir = join(scratch, WAL_DIR);
  await createPrivateDir(walDir);

  const stop = new AbortController();
  const receiver: ReceiverStatus = { exitReason: null };
  const receiving = receiveWal(source, applicationName, walDir, stop.signal).then((reason) => {
    receiver.exitReason = reason;
  });
  try {
    const startLsn = await awaitStreamStart(source, applicationName, receiver);
    await onReady();
    return await readUntilShutdown(scratch, segmentBytes, requireLsn(startLsn), receiver);
  } finally {
    stop.abort();
    await receiving;
    await destroyPath(scratch, { kind: "scratch" });
  }
}

/**
 * Waits until pg_receivewal streams, and returns the source's insert position at that time. Reading can start there,
 * because it is a record boundary that the stream covers.
 */
async function awaitStreamStart(
  source: ForeignServer,
  applicationName: string,
  receiver: Readonly<ReceiverStatus>,
): Promise<string> {
  const sql = `select pg_catalog.pg_current_wal_insert_lsn() from pg_catalog.pg_stat_replication
    where application_name = '${applicationName}' and sent_lsn is not null`;
  let startLsn = "";
  await waitOnMember("WAL streaming from the source server to start", async () => {
    if (receiver.exitReason !== null) return true;
    startLsn = await source.query(sql);
    return startLsn !== "";
  }, DOWNTIME_WAIT_MS);
  if (receiver.exitReason !== null) {
    throw new Error(`Could not stream WAL from the source server: ${receiver.exitReason}`);
  }
  return startLsn;
}

/** Reads WAL until pg_receivewal exits. Returns the last record's LSN, or throws unless it is a shutdown checkpoint. */
async function readUntilShutdown(
  scratch: string,
  segmentBytes: number,
  startLsn: Lsn,
  receiver: Readonly<ReceiverStatus>,
): Promise<Lsn> {
  let shutdownLsn: Lsn | null = null;
  const reader = new WalReader(scratch, segmentBytes, startLsn, (record) => {
    shutdownLsn = isShutdownCheckpoint(record) ? redoLsnOf(record) : null;
  });
  while (receiver.exitReason === null) {
    const isAtEnd = await reader.read(READ_BYTES);
    if (isAtEnd) await pause(systemClock(), POLL_MS);
    await removeSegmentsBefore(scratch, reader.endLsn, segmentBytes);
  }

  // The last records are in the segment that pg_receivewal has left incomplete.
  await renamePartialSegments(scratch);
  await reader.read(Infinity);
  if (shutdownLsn !== null) return shutdownLsn;
  throw new Error(`Could not confirm a clean shutdown of the source server: ${receiver.exitReason}`);
}

function redoLsnOf({ head }: WalRecord): Lsn {
  return Number(new DataView(head.buffer, head.byteOffset).getBigUint64(SHUTDOWN.redoAt, true));
}

/** Deletes the segments that have been read, so that a busy source cannot fill the disk. */
async function removeSegmentsBefore(scratch: string, lsn: Lsn, segmentBytes: number): Promise<void> {
  for (const file of await listWalFiles(scratch, /^[0-9A-F]{24}$/)) {
    if (segmentOfName(file, segmentBytes) >= segmentOf(lsn, segmentBytes)) break;
    await destroyPath(join(scratch, WAL_DIR, file), { kind: "scratch" });
  }
}

/** Gives incomplete segments their final names, under which the reader looks for them. */
async function renamePartialSegments(scratch: string): Promise<void> {
  for (const file of await listWalFiles(scratch, /\.partial$/)) {
    await Deno.rename(join(scratch, WAL_DIR, file), join(scratch, WAL_DIR, file.replace(".partial", "")));
  }
}

/** Runs pg_receivewal until the connection closes, and returns why it stopped. Never rejects. */
async function receiveWal(
  source: ForeignServer,
  applicationName: string,
  walDir: string,
  signal: AbortSignal,
): Promise<string> {
  const conninfo = source.conninfo({ application_name: applicationName });
  const args = ["-d", conninfo, "-D", walDir, "--no-loop", "--no-password"];
  try {
    const { stderr } = await runCommand(join(source.binDir, "pg_receivewal"), args, {
      timeoutMs: MEMBER_WAIT_MS,
      signal,
    });
    return lastLines(stderr);
  } catch (error) {
    const isTimeout = error instanceof InstanceError && error.code === "timeout";
    return isTimeout ? `the replication connection was still open after ${MEMBER_WAIT_MS / 1000} s` : messageOf(error);
  }
}
