/**
 * Reads the files of a running server in pieces, and writes such pieces into another directory. An upgrade sends them to
 * another node; a backup stores them in a repository.
 *
 * @module
 */
import { isAbsolute, join } from "node:path";
import { forEachInParallel, nullIfMissing, readFully, writeAll } from "../../../base/mod.ts";
import { parseControl } from "../host/control_file.ts";
import { createPrivateDir } from "../host/disk.ts";
import { CONTROL_FILE } from "../host/layout.ts";
import type { BackupListing, Tablespace } from "./listing.ts";

const MAX_CONTROL_READS = 3;
const MAX_OPEN_FILES = 8;
/** A large file is synced after each stretch of this size, so that the disk does not write all of it at the end. */
const EARLY_SYNC_BYTES = 8 * 1024 * 1024;

/** A contiguous range of a file. `path` is relative to the data directory. */
export interface Piece {
  readonly path: string;
  readonly offset: number;
  readonly data: Uint8Array;
}

/**
 * Reads a file from offset `start` up to its current size or offset `maxBytes`, whichever is less. An empty file yields
 * one empty piece, and a deleted file yields none; WAL replay covers any later change. Each piece overwrites the
 * previous one in `buffer`.
 */
export async function* readPieces(
  dataDir: string,
  path: string,
  buffer: Uint8Array,
  maxBytes = Infinity,
  start = 0,
): AsyncGenerator<Piece> {
  if (path === CONTROL_FILE) {
    yield { path, offset: 0, data: await readControlFile(dataDir) };
    return;
  }

  using file = await nullIfMissing(Deno.open(join(dataDir, path)));
  if (!file) return;
  const size = Math.min((await file.stat()).size, maxBytes);
  if (start > 0) {
    // Only a read from the beginning may yield an empty piece, which makes the receiver create the file.
    if (start >= size) return;
    await file.seek(start, Deno.SeekMode.Start);
  }

  for (let offset = start;; offset += buffer.length) {
    const length = await readFully(file, buffer.subarray(0, size - offset));
    yield { path, offset, data: buffer.subarray(0, length) };
    // A short read also ends a file that the server has truncated since `stat()`.
    const isLastPiece = length < buffer.length || offset + length === size;
    if (isLastPiece) return;
  }
}

/** Reads pg_control until its checksum is valid. A read can be torn, and WAL replay does not repair that file. */
export async function readControlFile(dataDir: string): Promise<Uint8Array<ArrayBuffer>> {
  const path = join(dataDir, CONTROL_FILE);
  for (let reads = 0; reads < MAX_CONTROL_READS; reads++) {
    const bytes = await Deno.readFile(path);
    if (parseControl(bytes).ok) return bytes;
  }
  throw new Error(`Checksum mismatch in ${path}. Check the disk`);
}

/** Thrown for a malformed backup stream. */
export class BackupFormatError extends Error {
  override readonly name = "BackupFormatError";
}

/** Rejects a received path that would escape its destination. */
export function requirePlainPath(path: string): void {
  const parts = path.split("/");
  const isPlain = !isAbsolute(path) && !path.includes("\0") &&
    parts.every((part) => part !== "" && part !== "." && part !== "..");
  if (!isPlain) throw new BackupFormatError(`Path "${path}" is not within the data directory`);
}

function resolveWithin(destination: string, path: string): string {
  requirePlainPath(path);
  return join(destination, path);
}

/** Creates a backup's directories. `createTablespace` returns the directory that a tablespace's symlink points to. */
export async function makeDirectories(
  destination: string,
  { directories, tablespaces }: Omit<BackupListing, "files">,
  createTablespace: (tablespace: Tablespace) => Promise<string>,
): Promise<void> {
  await createPrivateDir(join(destination, "pg_tblspc"));
  for (const tablespace of tablespaces) {
    const link = resolveWithin(destination, tablespace.path);
    await Deno.symlink(await createTablespace(tablespace), link);
  }
  for (const path of directories) await createPrivateDir(resolveWithin(destination, path));
}

/** An entry of a map from paths to their pieces. Without any piece, the file is only created. */
export type FilePieces = readonly [path: string, pieces: readonly Piece[]];

/**
 * Writes pieces, several files at a time and in any order. Other bytes of an existing file are preserved.
 *
 * With `isDurable`, large files are flushed as they grow. The caller must still sync every file.
 */
export function writePieces(
  destination: string,
  files: Iterable<FilePieces> | AsyncIterable<FilePieces>,
  { isDurable }: { readonly isDurable: boolean },
): Promise<void> {
  return forEachInParallel(files, MAX_OPEN_FILES, async ([path, pieces]) => {
    using file = await Deno.open(resolveWithin(destination, path), { write: true, create: true, mode: 0o600 });
    let position = 0;
    for (const { offset, data } of pieces) {
      if (offset !== position) await file.seek(offset, Deno.SeekMode.Start);
      position = offset + data.length;
      await writeAll(file, data);
      const reachesSyncPoint = offset % EARLY_SYNC_BYTES + data.length >= EARLY_SYNC_BYTES;
      if (isDurable && reachesSyncPoint) await file.syncData();
    }
  });
}

/** Opens a file for reading; null if it does not exist. Like the next two, this blocks, and is for worker threads. */
export function openIfExistsSync(path: string): Deno.FsFile | null {
  try {
    return Deno.openSync(path);
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return null;
    throw error;
  }
}

/** Reads until the buffer is full or the file ends. Returns the part of the buffer that was filled. */
export function readAtSync(file: Deno.FsFile, offset: number, into: Uint8Array): Uint8Array {
  file.seekSync(offset, Deno.SeekMode.Start);
  let length = 0;
  while (length < into.length) {
    const count = file.readSync(into.subarray(length));
    if (count === null) break;
    length += count;
  }
  return into.subarray(0, length);
}

/** Writes all of the content. On a nearly full disk, a single call may write only a part. */
export function writeAtSync(file: Deno.FsFile, offset: number, content: Uint8Array): void {
  file.seekSync(offset, Deno.SeekMode.Start);
  for (let written = 0; written < content.length;) written += file.writeSync(content.subarray(written));
}
