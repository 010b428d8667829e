/** A base backup as a stream of frames from one agent to another, for a clone without pg_basebackup. */
import { Buffer } from "node:buffer";
import { isAbsolute, join } from "node:path";
import {
  decodeJson,
  destroyPath,
  encodeJson,
  forEachInParallel,
  formatLsn,
  messageOf,
  randomId,
  removeIfThere,
  syncPath,
  type Timer,
} from "../../../base/mod.ts";
import type { Connections, DedicatedConnection } from "../server/connection.ts";
import { type ControlData, readControl } from "../host/control_file.ts";
import {
  BackupFormatError,
  type BackupListing,
  type FilePieces,
  listBackup,
  makeDirectories,
  readPieces,
  startBackup,
  type StartedBackup,
  type Tablespace,
  totalBytesOf,
  writePieces,
} from "./copying.ts";
import type { DataDir } from "../host/data_dir.ts";
import { asDiskFull, makeLocation, UNFINISHED, writeDurably } from "../host/disk.ts";
import { InstanceError } from "../host/errors.ts";
import { CLOCK, settleWithin } from "../host/processes.ts";
import { listWalFiles, segmentOf, walSegmentName } from "../wal/reader.ts";

/** A checkpoint, which the start of a backup makes, may take long on a slow disk. */
const CHECKPOINT_TIMEOUT_MS = 600_000;
const STATEMENT_TIMEOUT_MS = 30_000;
/** The keepalive interval. */
const TELL_EVERY_MS = 5_000;
/** After this many bytes, completed WAL segments are sent so that they can be recycled. */
const LOG_EVERY_BYTES = 64 * 1024 * 1024;
/** A receiver that reads nothing for this long is gone or frozen. */
const READER_TIMEOUT_MS = 60_000;

/** A standby that does not stream may be on an abandoned history. */
const SOURCE_STATE = `
select pg_catalog.pg_is_in_recovery() as standby,
  (select received_tli from pg_catalog.pg_stat_wal_receiver where status = 'streaming') as received`;
/** The limit on concurrent fsyncs. */
const MAX_SYNCING = 16;
/** How many bytes of a file a piece holds at most. */
export const MAX_PIECE_BYTES = 256 * 1024;
/** The first frame lists all directories. */
const MAX_HEADER_BYTES = 16 * 1024 * 1024;
const PREFIX_BYTES = 8;
const NOTHING = new Uint8Array(0);

/** One frame of a backup stream. */
type BackupFrame =
  /** A keepalive while the source runs a checkpoint or waits for its disk. */
  | { readonly type: "wait" }
  /** Comes first. A tablespace's files follow below `pg_tblspc`. */
  | Omit<BackupListing, "files"> & {
    readonly type: "begin";
    readonly systemId: string;
    readonly major: number;
    /** The total size of the files when they were listed. */
    readonly totalBytes: number;
  }
  /** Bytes of a file; an empty piece makes an empty file. */
  | { readonly type: "piece"; readonly path: string; readonly offset: number }
  /** Relations whose files the receiver links from its own data, in a major upgrade. */
  | { readonly type: "links"; readonly relations: readonly string[] }
  /** The last frame. Without it the backup is incomplete. */
  | {
    readonly type: "end";
    /** The text of `backup_label`. */
    readonly label: string;
    /** How many pieces there were. */
    readonly pieces: number;
  }
  /** Ends the stream with an error. */
  | { readonly type: "failed"; readonly why: string };

/** Writes a frame. */
export function encodeBackup(frame: BackupFrame, data: Uint8Array = NOTHING): Uint8Array<ArrayBuffer> {
  const header = encodeJson(frame);
  const bytes = new Uint8Array(PREFIX_BYTES + header.length + data.length);
  const view = new DataView(bytes.buffer);
  view.setUint32(0, header.length);
  view.setUint32(4, data.length);
  bytes.set(header, PREFIX_BYTES);
  bytes.set(data, PREFIX_BYTES + header.length);
  return bytes;
}

function readPrefix(bytes: Uint8Array): { header: number; data: number } {
  const view = new DataView(bytes.buffer, bytes.byteOffset, PREFIX_BYTES);
  const [header, data] = [view.getUint32(0), view.getUint32(4)];
  if (header > MAX_HEADER_BYTES || data > MAX_PIECE_BYTES) {
    throw new BackupFormatError(`A frame of ${header} and ${data} bytes is none of a backup`);
  }
  return { header, data };
}

/**
 * Decodes frames from arbitrary chunks.
 *
 * @throws {BackupFormatError} If the stream is malformed or truncated.
 */
export async function* decodeBackup(
  bytes: AsyncIterable<Uint8Array>,
): AsyncGenerator<{ frame: BackupFrame; data: Uint8Array }> {
  let held: Uint8Array[] = [];
  let missingBytes = 0;
  for await (const more of bytes) {
    held.push(more);
    // Joining after every chunk would copy a large frame dozens of times.
    missingBytes -= more.length;
    if (missingBytes > 0) continue;
    const { buffer, byteOffset, length } = Buffer.concat(held);
    const joined = new Uint8Array(buffer, byteOffset, length);
    let at = 0;
    while (joined.length - at >= PREFIX_BYTES) {
      const { header, data } = readPrefix(joined.subarray(at));
      const end = at + PREFIX_BYTES + header + data;
      missingBytes = end - joined.length;
      if (missingBytes > 0) break;
      const text = joined.subarray(at + PREFIX_BYTES, end - data);
      yield {
        // Peers share a secret and a version: what they send is a frame.
        frame: decodeJson<BackupFrame>(text),
        data: joined.subarray(end - data, end),
      };
      at = end;
    }
    held = at < joined.length ? [joined.subarray(at)] : [];
  }
  if (held.length > 0) throw new BackupFormatError("The backup stream ends within a frame");
}

type Frames = AsyncGenerator<Uint8Array<ArrayBuffer>>;

/**
 * Streams a base backup for another node. One session stays open throughout, and its end cleans up. A streaming standby
 * is a valid source: it has the WAL up to the minimum recovery point in pg_control, which is sent last.
 */
export function streamBackup(data: DataDir, connections: Connections): ReadableStream<Uint8Array<ArrayBuffer>> {
  const frames = backupFrames(data, connections);
  let timer: Timer | null = null;
  const end = async (): Promise<void> => {
    timer?.cancel();
    await frames.return(undefined);
  };
  return new ReadableStream({
    pull: async (controller) => {
      timer?.cancel();
      const { done, value } = await frames.next();
      if (done) return controller.close();
      controller.enqueue(value);
      timer = CLOCK.after(READER_TIMEOUT_MS, () => {
        data.options.log(
          "warning",
          `A copy for another node was given up: nobody has read for ${READER_TIMEOUT_MS} ms`,
        );
        // The receiver detects the missing end frame.
        controller.close();
        // deno-lint-ignore house/owned-work -- The reader owned this stream, and is gone.
        end().catch((error) => data.options.log("debug", messageOf(error)));
      });
    },
    cancel: end,
  });
}

/** A file that `isHollow` is sent as a hole of its size. */
export async function* backupFrames(
  data: DataDir,
  connections: Connections,
  isHollow = (_path: string) => false,
): Frames {
  let session: DedicatedConnection | null = null;
  try {
    // The session may be idle for the whole backup, which no session of the agent has a timeout for.
    session = await connections.open({ timeoutMs: STATEMENT_TIMEOUT_MS });
    yield* send(data, session, isHollow);
  } catch (error) {
    const why = messageOf(error);
    data.options.log("warning", `A copy for another node failed: ${why}`);
    yield encodeBackup({ type: "failed", why });
  } finally {
    // The server ends a backup and drops its slot with the session that began it.
    await session?.end();
  }
}

/** Sends keepalives until `work` settles, and returns its result. */
async function* keepAlive<T>(work: Promise<T>): AsyncGenerator<Uint8Array<ArrayBuffer>, T> {
  while (!await settleWithin(TELL_EVERY_MS, work)) yield encodeBackup({ type: "wait" });
  return await work;
}

/** A backup's WAL must be on one timeline. */
function timelineMismatch({ path }: DataDir): InstanceError {
  return new InstanceError(
    "command_failed",
    `The standby in "${path}" follows another timeline than its last checkpoint is on: clone from the primary, or later`,
  );
}

/** Starts the backup. The temporary slot retains its WAL. */
async function beginBackup(
  data: DataDir,
  session: DedicatedConnection,
  slot: string,
): Promise<ControlData & StartedBackup> {
  const [now] = await session.run<{ standby: boolean; received: number | null }>(
    SOURCE_STATE,
    [],
    STATEMENT_TIMEOUT_MS,
  );
  const received = now?.received ?? null;
  if (now?.standby !== false && received === null) {
    throw new InstanceError(
      "query_failed",
      "This node is no primary, and streams from none: clone from the one that is",
    );
  }
  await session.run(
    "select pg_catalog.pg_create_physical_replication_slot($1, true, true)",
    [slot],
    STATEMENT_TIMEOUT_MS,
  );
  const backup = await startBackup(session, data.options.binaries.major, "pgraft", CHECKPOINT_TIMEOUT_MS);
  const control = await readControl(data.path);
  if (!control.ok) {
    throw new InstanceError(
      "unreadable_data",
      `The pg_control of "${data.path}" cannot be used, ${control.reason}: check the disk`,
    );
  }
  if (received !== null && received !== control.value.timeline) throw timelineMismatch(data);
  return { ...control.value, ...backup };
}

async function* send(data: DataDir, session: DedicatedConnection, isHollow: (path: string) => boolean): Frames {
  const { major } = data.options.binaries;
  const slot = `pgraft_backup_${randomId()}`;
  const { systemId, segmentBytes, timeline, startLsn, walEnd, stop } = yield* keepAlive(
    beginBackup(data, session, slot),
  );
  let nextSegment = segmentOf(startLsn, segmentBytes);
  let pieces = 0;
  let bytesSinceWal = 0;
  const buffer = new Uint8Array(MAX_PIECE_BYTES);

  async function* sendFile(path: string): Frames {
    for await (const piece of readPieces(data.path, path, buffer)) {
      yield encodeBackup({ type: "piece", path, offset: piece.offset }, piece.data);
      pieces += 1;
      bytesSinceWal += piece.data.length;
    }
  }

  /** Sends the WAL segments before `until`, which must be complete, and advances the slot. */
  async function* sendWal(until: number): Frames {
    bytesSinceWal = 0;
    if (nextSegment >= until) return;
    for (; nextSegment < until; nextSegment++) {
      const name = walSegmentName(timeline, nextSegment, segmentBytes);
      const before = pieces;
      yield* sendFile(`pg_wal/${name}`);
      if (pieces > before) continue;
      throw new InstanceError(
        "command_failed",
        `The log's file ${name} in "${data.path}" is gone, since more log was written during the copy than max_slot_wal_keep_size allows: raise it, or install pg_basebackup`,
      );
    }
    await session.run("select pg_catalog.pg_replication_slot_advance($1, $2::pg_catalog.pg_lsn)", [
      slot,
      formatLsn(until * segmentBytes),
    ], STATEMENT_TIMEOUT_MS);
  }

  const { files, ...layout } = await listBackup(data.path);
  yield encodeBackup({
    type: "begin",
    systemId,
    major,
    totalBytes: totalBytesOf(files.filter(({ path }) => !isHollow(path))),
    ...layout,
  });
  for (const { path, bytes } of files) {
    if (bytes > 0 && isHollow(path)) {
      yield encodeBackup({ type: "piece", path, offset: bytes - 1 }, Uint8Array.of(0));
      pieces += 1;
      continue;
    }
    for await (const piece of sendFile(path)) {
      yield piece;
      if (bytesSinceWal >= LOG_EVERY_BYTES) yield* sendWal(segmentOf(await walEnd(STATEMENT_TIMEOUT_MS), segmentBytes));
    }
  }
  const { lsn, label } = yield* keepAlive(stop());
  // A standby may have followed its upstream to another timeline meanwhile, where the copy's end then lies.
  const endTimeline = (await data.control())?.minRecoveryTimeline;
  if (endTimeline && endTimeline !== timeline) throw timelineMismatch(data);
  // The remaining WAL that the copy needs to become consistent.
  yield* sendWal(segmentOf(lsn - 1, segmentBytes) + 1);
  // Fillers too (R17): recovery looks for newer timelines one number after the other.
  for (const name of await listWalFiles(data.path, /^[0-9A-F]{8}\.history$/)) yield* sendFile(`pg_wal/${name}`);
  yield encodeBackup({ type: "end", label, pieces });
}

/** The receiver's expectations of a backup. */
interface BackupExpectations {
  /** The expected system identifier; null accepts any. */
  readonly systemId: string | null;
  /** Where it comes from, for errors. */
  readonly from: string;
  /** Called with the progress. */
  readonly onProgress?: ((doneBytes: number, totalBytes: number) => void) | undefined;
}

/** The error for a clone that does not fit on the disk. */
export function noRoomForClone({ path }: DataDir, needBytes: number, freeBytes: number): InstanceError {
  return new InstanceError(
    "disk_full",
    `The clone needs ${needBytes} bytes beside "${path}" and ${freeBytes} are free: free some space, or delete the old copy first with pgraft ctl nodes reinit NODE --discard`,
  );
}

async function checkSource(
  data: DataDir,
  wants: BackupExpectations,
  { systemId, major, totalBytes, tablespaces }: Extract<BackupFrame, { type: "begin" }>,
): Promise<void> {
  const { binaries } = data.options;
  if (wants.systemId !== null && wants.systemId !== systemId) {
    throw new InstanceError(
      "foreign_data",
      `The server at ${wants.from} holds cluster ${systemId}, expected ${wants.systemId}: correct the address`,
    );
  }
  if (major !== binaries.major) {
    throw new InstanceError(
      "bad_version",
      `The server at ${wants.from} is version ${major}, and "${binaries.dir}" is ${binaries.version}: use one major version on all nodes`,
    );
  }
  // The total includes the tablespaces, which have disks of their own.
  if (tablespaces.length > 0) return;
  const freeBytes = await data.diskFreeBytes({ withWal: false });
  if (freeBytes !== null && totalBytes > freeBytes) throw noRoomForClone(data, totalBytes, freeBytes);
}

/**
 * Writes a streamed backup into a staging directory. The label comes last, after all else is synced; without it the
 * directory must not be started.
 *
 * @throws {InstanceError} If the cluster or version is wrong, or the disk is too small.
 * @throws {BackupFormatError} If the stream is truncated.
 */
export async function writeBackup(
  dataDir: DataDir,
  staging: string,
  bytes: AsyncIterable<Uint8Array>,
  wants: BackupExpectations,
): Promise<void> {
  /** The copy's files and directories. */
  const written = new Set<string>();
  /** Tablespaces' directories, which are outside of the staging directory. */
  const locations: string[] = [];
  let label = "";

  /** At the source's location, like pg_basebackup, if that is free. */
  async function place({ location }: Tablespace): Promise<string> {
    if (!isAbsolute(location)) throw new BackupFormatError(`"${location}" is no tablespace's directory`);
    const here = await makeLocation(location, staging);
    await writeDurably(join(here, UNFINISHED), staging);
    locations.push(here);
    return here;
  }

  async function* receive(): AsyncGenerator<FilePieces> {
    let totalBytes: number | null = null;
    let doneBytes = 0;
    let pieces = 0;
    for await (const { frame, data } of decodeBackup(bytes)) {
      if (frame.type === "wait" || frame.type === "links") continue;
      if (frame.type === "failed") throw new InstanceError("command_failed", frame.why);
      if (frame.type === "begin") {
        await checkSource(dataDir, wants, frame);
        await makeDirectories(staging, frame, place);
        for (const path of frame.directories) written.add(path);
        totalBytes = frame.totalBytes;
        continue;
      }
      if (totalBytes === null) throw new BackupFormatError("The backup stream does not start with a begin frame");
      if (frame.type === "end") {
        if (frame.pieces !== pieces) throw new BackupFormatError(`${pieces} of ${frame.pieces} pieces have come`);
        label = frame.label;
        return;
      }
      yield [frame.path, [{ ...frame, data }]];
      written.add(frame.path);
      pieces += 1;
      doneBytes += data.length;
      wants.onProgress?.(doneBytes, Math.max(totalBytes, doneBytes));
    }
    throw new BackupFormatError("The backup stream ended before its last frame");
  }

  try {
    await writePieces(staging, receive(), true);
    await forEachInParallel(written, MAX_SYNCING, (path) => syncPath(join(staging, path)));
    for (const location of locations) {
      await removeIfThere(join(location, UNFINISHED));
      await syncPath(location);
    }
    await writeDurably(join(staging, "backup_label"), label);
  } catch (error) {
    for (const location of locations) await destroyPath(location, { kind: "scratch" });
    throw asDiskFull(error, staging);
  }
}
