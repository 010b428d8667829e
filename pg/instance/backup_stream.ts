/** A base backup as a stream of frames from one agent to another, for a clone without pg_basebackup. */
import { basename, isAbsolute, join } from "node:path";
import {
  formatLsn,
  type Lsn,
  messageOf,
  nullIfMissing,
  readFully,
  removeIfThere,
  syncPath,
  type Timer,
} from "../../base/mod.ts";
import type { Connections, DedicatedConnection } from "./connection.ts";
import { type ControlData, readControl } from "./control_file.ts";
import {
  BackupFormatError,
  checkDataPath,
  listBackup,
  openInCopy,
  requireLsn,
  startBackupStatement,
  stopBackupStatement,
  totalBytesOf,
  WAL_END_QUERY,
  writePiece,
} from "./copying.ts";
import type { DataDir } from "./data_dir.ts";
import { asDiskFull, makeLocation, makePrivate, mapTablespaces, UNFINISHED, writeDurably } from "./disk.ts";
import { InstanceError } from "./errors.ts";
import { CLOCK, settleWithin } from "./processes.ts";
import { listWalFiles, segmentOf, walSegmentName } from "./wal_reader.ts";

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
/** A piece of this size is written before the next is read. */
const LARGE_BYTES = 64 * 1024;
/** How many bytes of a file a piece holds at most. */
const MAX_PIECE_BYTES = 256 * 1024;
/** A path has 1 kB at most, a tablespace map a line for each tablespace. */
const MAX_HEADER_BYTES = 1024 * 1024;
const PREFIX_BYTES = 8;
const NOTHING = new Uint8Array(0);

/** One frame of a backup stream. */
type BackupFrame =
  /** A keepalive while the source runs a checkpoint or waits for its disk. */
  | { readonly type: "wait" }
  /** Comes first. */
  | {
    readonly type: "begin";
    readonly systemId: string;
    readonly major: number;
    /** The total size of the files when they were listed. */
    readonly totalBytes: number;
  }
  | { readonly type: "directory"; readonly path: string }
  /** Where a tablespace's files are; they follow below `pg_tblspc`. */
  | { readonly type: "tablespace"; readonly path: string; readonly location: string }
  /** Bytes of a file; an empty piece makes an empty file. */
  | { readonly type: "piece"; readonly path: string; readonly offset: number }
  /** The last frame. Without it the backup is incomplete. */
  | {
    readonly type: "end";
    /** The text of `backup_label`. */
    readonly label: string;
    /** The text of `tablespace_map`; empty where there are no tablespaces. */
    readonly tablespaceMap: string;
    /** How many pieces there were. */
    readonly pieces: number;
  }
  /** Ends the stream with an error. */
  | { readonly type: "failed"; readonly why: string };

/** A frame with the bytes that belong to it. */
interface BackupPiece {
  readonly frame: BackupFrame;
  readonly data: Uint8Array;
}

/** Writes a frame. */
export function encodeBackup(frame: BackupFrame, data: Uint8Array = NOTHING): Uint8Array<ArrayBuffer> {
  const header = new TextEncoder().encode(JSON.stringify(frame));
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
export async function* decodeBackup(bytes: AsyncIterable<Uint8Array>): AsyncGenerator<BackupPiece> {
  let held: Uint8Array = NOTHING;
  for await (const more of bytes) {
    const joined = new Uint8Array(held.length + more.length);
    joined.set(held);
    joined.set(more, held.length);
    let at = 0;
    while (joined.length - at >= PREFIX_BYTES) {
      const { header, data } = readPrefix(joined.subarray(at));
      const end = at + PREFIX_BYTES + header + data;
      if (joined.length < end) break;
      const text = joined.subarray(at + PREFIX_BYTES, end - data);
      yield {
        // Peers share a secret and a version: what they send is a frame.
        frame: JSON.parse(new TextDecoder().decode(text)) as BackupFrame,
        data: joined.subarray(end - data, end),
      };
      at = end;
    }
    held = joined.subarray(at);
  }
  if (held.length > 0) {
    throw new BackupFormatError("The backup stream ends within a frame");
  }
}

type Frames = AsyncGenerator<Uint8Array<ArrayBuffer>>;

/**
 * Streams a base backup for another node. One session stays open throughout, and its end cleans up. A streaming
 * standby is a valid source: it has the WAL up to the minimum recovery point in pg_control, which is sent last.
 */
export function streamBackup(data: DataDir, connections: Connections): ReadableStream<Uint8Array<ArrayBuffer>> {
  const frames = sendOrSayWhyNot(data, connections);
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
        end().catch(() => {});
      });
    },
    cancel: end,
  });
}

async function* sendOrSayWhyNot(data: DataDir, connections: Connections): Frames {
  let session: DedicatedConnection | null = null;
  try {
    // The session may be idle for the whole backup, which no session of the agent has a timeout for.
    session = await connections.open({ timeoutMs: STATEMENT_TIMEOUT_MS });
    yield* send(data, session);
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
  const ended = work.catch(() => {});
  while (!await settleWithin(TELL_EVERY_MS, ended)) {
    yield encodeBackup({ type: "wait" });
  }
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
): Promise<ControlData & { startLsn: Lsn }> {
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
  const [started] = await session.run<{ lsn: string }>(
    startBackupStatement(data.options.binaries.major),
    ["pgraft"],
    CHECKPOINT_TIMEOUT_MS,
  );
  const control = await readControl(data.path);
  if (typeof control === "string") {
    throw new InstanceError(
      "unreadable_data",
      `The pg_control of "${data.path}" cannot be used, ${control}: check the disk`,
    );
  }
  if (received !== null && received !== control.timeline) {
    throw timelineMismatch(data);
  }
  return { ...control, startLsn: requireLsn(started?.lsn) };
}

async function* send(data: DataDir, session: DedicatedConnection): Frames {
  const { major } = data.options.binaries;
  const slot = `pgraft_backup_${crypto.randomUUID().slice(0, 8)}`;
  const { systemId, segmentBytes, timeline, startLsn } = yield* keepAlive(beginBackup(data, session, slot));
  let nextSegment = segmentOf(startLsn, segmentBytes);
  let pieces = 0;
  let bytesSinceWal = 0;

  /** Sends a file up to its current size. WAL covers any later growth, and the drop of a file that is gone. */
  async function* sendFile(path: string): Frames {
    using file = await nullIfMissing(Deno.open(data.file(path)));
    if (!file) return;
    const { size } = await file.stat();
    let offset = 0;
    do {
      const buffer = new Uint8Array(Math.min(MAX_PIECE_BYTES, size - offset));
      const length = await readFully(file, buffer);
      yield encodeBackup({ type: "piece", path, offset }, buffer.subarray(0, length));
      pieces += 1;
      bytesSinceWal += length;
      if (length === 0) return;
      offset += length;
    } while (offset < size);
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

  const { directories, tablespaces, files } = await listBackup(data.path);
  yield encodeBackup({ type: "begin", systemId, major, totalBytes: totalBytesOf(files) });
  const { own = [], linked = [] } = Object.groupBy(
    directories,
    (path) => path.startsWith("pg_tblspc/") ? "linked" : "own",
  );
  for (const path of own) yield encodeBackup({ type: "directory", path });
  for (const tablespace of tablespaces) {
    yield encodeBackup({ type: "tablespace", ...tablespace });
  }
  for (const path of linked) yield encodeBackup({ type: "directory", path });
  for (const { path } of files) {
    for await (const piece of sendFile(path)) {
      yield piece;
      if (bytesSinceWal < LOG_EVERY_BYTES) continue;
      const [end] = await session.run<{ lsn: string }>(WAL_END_QUERY, [], STATEMENT_TIMEOUT_MS);
      yield* sendWal(segmentOf(requireLsn(end?.lsn), segmentBytes));
    }
  }
  const [stop] = yield* keepAlive(
    session.run<{ lsn: string; label: string; map: string }>(stopBackupStatement(major), [], CHECKPOINT_TIMEOUT_MS),
  );
  // A standby may have followed its upstream to another timeline meanwhile, where the copy's end then lies.
  const endTimeline = (await data.control())?.minRecoveryTimeline;
  if (endTimeline && endTimeline !== timeline) throw timelineMismatch(data);
  // The remaining WAL that the copy needs to become consistent.
  yield* sendWal(segmentOf(requireLsn(stop?.lsn) - 1, segmentBytes) + 1);
  // Fillers too (R17): recovery looks for newer timelines one number after the other.
  for (const name of await listWalFiles(data.path, /^[0-9A-F]{8}\.history$/)) {
    yield* sendFile(`pg_wal/${name}`);
  }
  yield encodeBackup({ type: "end", label: stop?.label ?? "", tablespaceMap: stop?.map ?? "", pieces });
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
    `The clone needs ${needBytes} bytes beside "${path}" and ${freeBytes} are free: free some space`,
  );
}

async function checkSource(
  data: DataDir,
  wants: BackupExpectations,
  { systemId, major, totalBytes }: Extract<BackupFrame, { type: "begin" }>,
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
  const freeBytes = await data.diskFreeBytes();
  if (freeBytes !== null && totalBytes > freeBytes) {
    throw noRoomForClone(data, totalBytes, freeBytes);
  }
}

/** Writes files one after the other, and syncs and closes them in the background. */
class FileWriter {
  /** The error of the first file that could not be written or synced. */
  failure: unknown = null;
  readonly #directory: string;
  readonly #syncing = new Set<Promise<unknown>>();
  /** The current file and its pending writes. */
  #open: { readonly path: string; work: Promise<Deno.FsFile> } | null = null;

  constructor(directory: string) {
    this.#directory = directory;
  }

  /** Most files are small: several are written at a time, while a large piece is waited for. */
  async write(path: string, offset: number, data: Uint8Array): Promise<void> {
    if (this.#open?.path !== path) {
      await this.#close();
      this.#open = { path, work: openInCopy(this.#directory, path) };
    }
    const work = this.#open.work = this.#open.work.then((file) =>
      writePiece(file, offset, data).then(() => file, (error) => {
        file.close();
        throw error;
      })
    );
    // The code that awaits `work` handles the error.
    work.catch(() => {});
    if (data.length >= LARGE_BYTES) await work;
  }

  async #close(): Promise<void> {
    if (!this.#open) return;
    const syncing: Promise<unknown> = this.#open.work.then((file) => file.sync().finally(() => file.close())).catch((
      error,
    ) => this.failure ??= error).finally(() => this.#syncing.delete(syncing));
    this.#open = null;
    this.#syncing.add(syncing);
    if (this.#syncing.size >= MAX_SYNCING) await Promise.race(this.#syncing);
  }

  /** Resolves when all files are synced and closed, or have failed. */
  async flush(): Promise<void> {
    await this.#close();
    await Promise.all(this.#syncing);
  }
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
  const writer = new FileWriter(staging);
  const directories: string[] = [];
  /** Tablespaces' directories, which are outside of the staging directory, by their numbers. */
  const locations = new Map<string, string>();
  let totalBytes: number | null = null;
  let doneBytes = 0;
  let pieces = 0;
  try {
    for await (const { frame, data } of decodeBackup(bytes)) {
      if (writer.failure !== null) throw writer.failure;
      if (frame.type === "wait") continue;
      if (frame.type === "failed") {
        throw new InstanceError("command_failed", frame.why);
      }
      if (frame.type === "begin") {
        await checkSource(dataDir, wants, frame);
        totalBytes = frame.totalBytes;
        continue;
      }
      if (totalBytes === null) {
        throw new BackupFormatError("The backup stream does not start with a begin frame");
      }
      if (frame.type !== "end") checkDataPath(frame.path);
      switch (frame.type) {
        case "directory":
          await makePrivate(join(staging, frame.path));
          directories.push(frame.path);
          break;
        case "tablespace": {
          // At the source's location, like pg_basebackup, if that is free.
          if (!isAbsolute(frame.location)) {
            throw new BackupFormatError(`"${frame.location}" is no tablespace's directory`);
          }
          const here = await makeLocation(frame.location, staging);
          await writeDurably(join(here, UNFINISHED), staging);
          locations.set(basename(frame.path), here);
          await Deno.symlink(here, join(staging, frame.path));
          break;
        }
        case "piece":
          await writer.write(frame.path, frame.offset, data);
          pieces += 1;
          doneBytes += data.length;
          wants.onProgress?.(doneBytes, Math.max(totalBytes, doneBytes));
          break;
        case "end":
          if (frame.pieces !== pieces) {
            throw new BackupFormatError(`${pieces} of ${frame.pieces} pieces have come`);
          }
          await writer.flush();
          if (writer.failure !== null) throw writer.failure;
          for (const path of directories) await syncPath(join(staging, path));
          for (const location of locations.values()) {
            await removeIfThere(join(location, UNFINISHED));
            await syncPath(location);
          }
          if (frame.tablespaceMap !== "") {
            await writeDurably(join(staging, "tablespace_map"), mapTablespaces(frame.tablespaceMap, locations));
          }
          return await writeDurably(join(staging, "backup_label"), frame.label);
      }
    }
    throw new BackupFormatError("The backup stream ended before its last frame");
  } catch (error) {
    await writer.flush();
    for (const location of locations.values()) await removeIfThere(location);
    throw asDiskFull(error, staging);
  }
}
