import { basename, isAbsolute, join } from "node:path";
import { removeIfThere, syncPath, writeAll } from "../../base/mod.ts";
import {
  diskFreeBytes,
  makeLocation,
  mapTablespaces,
  UNFINISHED,
} from "./disk.ts";
import {
  asDiskFull,
  InstanceError,
  makePrivate,
  writeDurably,
} from "./errors.ts";
import type { InstanceContext } from "./instance_context.ts";

/** The limit on concurrent fsyncs. */
const MAX_SYNCING = 16;
/** A piece of this size is written before the next is read. */
const LARGE_BYTES = 64 * 1024;
/** How many bytes of a file a piece holds at most. */
export const MAX_PIECE_BYTES = 256 * 1024;
/** A path has 1 kB at most, a tablespace map a line for each tablespace. */
const MAX_HEADER_BYTES = 1024 * 1024;
const PREFIX_BYTES = 8;
const NOTHING = new Uint8Array(0);

/** The receiver's expectations of a backup. */
interface BackupExpectations {
  /** The expected system identifier; null accepts any. */
  readonly systemId: string | null;
  /** Where it comes from, for errors. */
  readonly from: string;
  /** Called with the progress. */
  readonly onProgress?: (doneBytes: number, totalBytes: number) => void;
}

interface BackupWriter {
  readonly place: InstanceContext;
  readonly staging: string;
  readonly wants: BackupExpectations;
  readonly directories: string[];
  /** Tablespaces' directories, which are outside of the staging directory, by their numbers. */
  readonly locations: Map<string, string>;
  readonly syncing: Set<Promise<void>>;
  /** The first file that could not be synced. */
  failure: unknown;
  /** The current file and its pending writes. */
  open: { readonly path: string; readonly work: Promise<Deno.FsFile> } | null;
  hasBegun: boolean;
  totalBytes: number;
  doneBytes: number;
  pieces: number;
}

type End = Extract<BackupFrame, { type: "end" }>;

/** Refuses a path that would lead out of a data directory. */
export function checkDataPath(path: string): void {
  const parts = path.split("/");
  const isPlain = !isAbsolute(path) && !path.includes("\0") &&
    parts.every((part) => part !== "" && part !== "." && part !== "..");
  if (isPlain) return;
  throw new BackupFormatError(`"${path}" is no path within a data directory`);
}

async function syncAndClose(file: Deno.FsFile): Promise<void> {
  try {
    await file.sync();
  } finally {
    file.close();
  }
}

/** Syncs and closes the current file in the background. */
async function closeFile(copy: BackupWriter): Promise<void> {
  if (copy.open === null) return;
  const { work } = copy.open;
  copy.open = null;
  const syncing: Promise<void> = work.then(syncAndClose).catch((error) => {
    copy.failure ??= error;
  }).finally(() => copy.syncing.delete(syncing));
  copy.syncing.add(syncing);
  if (copy.syncing.size >= MAX_SYNCING) await Promise.race(copy.syncing);
}

async function openFile(
  copy: BackupWriter,
  path: string,
): Promise<Deno.FsFile> {
  const full = join(copy.staging, path);
  return await Deno.open(full, { write: true, create: true, mode: 0o600 });
}

async function writeAt(
  file: Deno.FsFile,
  offset: number,
  data: Uint8Array,
): Promise<Deno.FsFile> {
  try {
    if (offset > 0) await file.seek(offset, Deno.SeekMode.Start);
    await writeAll(file, data);
    return file;
  } catch (error) {
    file.close();
    throw error;
  }
}

/** Most files are small: several are written at a time, while a large piece is waited for. */
async function writePiece(
  copy: BackupWriter,
  { path, offset }: Extract<BackupFrame, { type: "piece" }>,
  data: Uint8Array,
): Promise<void> {
  checkDataPath(path);
  if (copy.open?.path !== path) {
    await closeFile(copy);
    copy.open = { path, work: openFile(copy, path) };
  }
  const work = copy.open.work.then((file) => writeAt(file, offset, data));
  copy.open = { path, work };
  // The code that awaits `work` handles the error.
  work.catch(() => {});
  if (data.length >= LARGE_BYTES) await work;
  copy.pieces += 1;
  copy.doneBytes += data.length;
  copy.wants.onProgress?.(
    copy.doneBytes,
    Math.max(copy.totalBytes, copy.doneBytes),
  );
}

async function begin(
  copy: BackupWriter,
  frame: Extract<BackupFrame, { type: "begin" }>,
): Promise<void> {
  const { place: context, wants } = copy;
  const { binaries } = context.options;
  if (wants.systemId !== null && wants.systemId !== frame.systemId) {
    throw new InstanceError(
      "foreign_data",
      `The server at ${wants.from} holds cluster ${frame.systemId}, expected ${wants.systemId}: correct the address`,
    );
  }
  if (frame.major !== binaries.major) {
    throw new InstanceError(
      "bad_version",
      `The server at ${wants.from} is version ${frame.major}, and "${binaries.dir}" is ${binaries.version}: use one major version on all nodes`,
    );
  }
  const freeBytes = await diskFreeBytes(context);
  if (freeBytes !== null && frame.totalBytes > freeBytes) {
    throw new InstanceError(
      "disk_full",
      `The clone needs ${frame.totalBytes} bytes beside "${context.dataDir}" and ${freeBytes} are free: free some space`,
    );
  }
  copy.hasBegun = true;
  copy.totalBytes = frame.totalBytes;
}

/** Creates a tablespace at the source's location, like pg_basebackup, if that is free. */
async function makeTablespace(
  copy: BackupWriter,
  { path, location }: Extract<BackupFrame, { type: "tablespace" }>,
): Promise<void> {
  checkDataPath(path);
  if (!isAbsolute(location)) {
    throw new BackupFormatError(`"${location}" is no tablespace's directory`);
  }
  const { staging } = copy;
  const here = await makeLocation(location, staging);
  await writeDurably(join(here, UNFINISHED), staging);
  copy.locations.set(basename(path), here);
  await Deno.symlink(here, join(staging, path));
}

async function take(
  copy: BackupWriter,
  frame: BackupFrame,
  data: Uint8Array,
): Promise<End | null> {
  if (copy.failure !== null) throw copy.failure;
  const isEarly = ["begin", "failed", "wait"].includes(frame.type);
  if (!copy.hasBegun && !isEarly) {
    throw new BackupFormatError(
      "The backup stream does not start with a begin frame",
    );
  }
  switch (frame.type) {
    case "wait":
      return null;
    case "begin":
      await begin(copy, frame);
      return null;
    case "directory":
      checkDataPath(frame.path);
      await makePrivate(join(copy.staging, frame.path));
      copy.directories.push(frame.path);
      return null;
    case "tablespace":
      await makeTablespace(copy, frame);
      return null;
    case "piece":
      await writePiece(copy, frame, data);
      return null;
    case "failed":
      throw new InstanceError("command_failed", frame.why);
    case "end":
      return frame;
  }
}

/** Syncs all files, then writes backup_label. */
async function finish(copy: BackupWriter, end: End): Promise<void> {
  const { staging, locations, directories } = copy;
  if (end.pieces !== copy.pieces) {
    throw new BackupFormatError(
      `${copy.pieces} of ${end.pieces} pieces have come`,
    );
  }
  await closeFile(copy);
  await Promise.all(copy.syncing);
  if (copy.failure !== null) throw copy.failure;
  for (const path of directories) await syncPath(join(staging, path));
  for (const location of locations.values()) {
    await removeIfThere(join(location, UNFINISHED));
    await syncPath(location);
  }
  if (end.tablespaceMap !== "") {
    await writeDurably(
      join(staging, "tablespace_map"),
      mapTablespaces(end.tablespaceMap, locations),
    );
  }
  await writeDurably(join(staging, "backup_label"), end.label);
}

async function letGo(copy: BackupWriter, isWhole: boolean): Promise<void> {
  await closeFile(copy);
  await Promise.all(copy.syncing);
  if (isWhole) return;
  for (const location of copy.locations.values()) {
    await removeIfThere(location);
  }
}

/**
 * Writes a streamed backup into a staging directory. The label comes last; without it the directory must not be
 * started.
 *
 * @param context The instance.
 * @param staging The directory, which is empty.
 * @param bytes The backup, as another node's agent sends it.
 * @param wants The expected cluster.
 * @throws {InstanceError} If the cluster or version is wrong, or the disk is too small.
 * @throws {BackupFormatError} If the stream is truncated.
 */
export async function writeBackup(
  context: InstanceContext,
  staging: string,
  bytes: AsyncIterable<Uint8Array>,
  wants: BackupExpectations,
): Promise<void> {
  const copy: BackupWriter = {
    place: context,
    staging,
    wants,
    directories: [],
    locations: new Map(),
    syncing: new Set(),
    failure: null,
    open: null,
    hasBegun: false,
    totalBytes: 0,
    doneBytes: 0,
    pieces: 0,
  };
  let isWhole = false;
  try {
    for await (const { frame, data } of decodeBackup(bytes)) {
      const end = await take(copy, frame, data);
      if (end === null) continue;
      await finish(copy, end);
      isWhole = true;
      return;
    }
    throw new BackupFormatError(
      "The backup stream ended before its last frame",
    );
  } catch (error) {
    throw asDiskFull(error, staging);
  } finally {
    await letGo(copy, isWhole);
  }
}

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
  | {
    readonly type: "tablespace";
    readonly path: string;
    readonly location: string;
  }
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

/** Thrown for a malformed backup stream. */
export class BackupFormatError extends Error {
  override readonly name = "BackupFormatError";
}

/**
 * Writes a frame.
 *
 * @param frame The frame.
 * @param data The bytes of a piece.
 * @returns The length of both, the frame as JSON, the bytes.
 */
export function encodeBackup(
  frame: BackupFrame,
  data: Uint8Array = NOTHING,
): Uint8Array<ArrayBuffer> {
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
    throw new BackupFormatError(
      `A frame of ${header} and ${data} bytes is none of a backup`,
    );
  }
  return { header, data };
}

/**
 * Decodes frames from arbitrary chunks.
 *
 * @param bytes The chunks.
 * @returns The frames; bytes that end in the middle of one are an error.
 * @throws {BackupFormatError} If the stream is malformed or truncated.
 */
export async function* decodeBackup(
  bytes: AsyncIterable<Uint8Array>,
): AsyncGenerator<BackupPiece> {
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
