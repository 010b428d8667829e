/**
 * The CPU-heavy work of backups and restores: storing, unpacking and verifying parts. Tasks and their results are plain
 * data and share no state, so they can run in worker processes.
 *
 * @module
 */
import { closeSync, openSync } from "node:fs";
import { join } from "node:path";
import { freeNow, type Lsn, readFully, withLibc } from "../../../base/mod.ts";
import { type BackupFile, type Piece, readPieces, writePieces } from "../../instance/mod.ts";
import { ArchiveDamage, type Bytes, type ObjectStore, readObject } from "../archive/mod.ts";
import { DATA_PAGE_BYTES, findBadPage, firstCheckedBlock, hasValidChecksum, isPageUnchanged } from "./pages.ts";
import { decodePart, encodePart, type PartPiece } from "./part.ts";

/** A part is about this large. No range of a task may be planned larger. */
export const PART_BYTES = 8 * 1024 * 1024;
/** A part ends at about this many pieces, so that its index fits into `INDEX_BYTES`. */
export const MAX_PIECES = 512;
const READ_BYTES = 1024 * 1024;
const INDEX_BYTES = 1024 * 1024;
/** Only a file that has grown since it was listed fills a part so far. */
const MAX_PART_BYTES = 2 * PART_BYTES;
const IN_PROCESS_CONCURRENCY = 4;
const FADVISE = { posix_fadvise: { parameters: ["i32", "i64", "i64", "i32"], result: "i32" } } as const;
const FADV_DONTNEED = 4;

/** Bytes of a file to back up. */
export interface FileRange {
  readonly path: string;
  readonly offset: number;
  /** Null for the file's end, wherever that is by now. */
  readonly end: number | null;
  /** The file's size in the parent backup, or 0 if the file can't be backed up incrementally. */
  readonly knownBytes: number;
}

/** Stores ranges of a running server's files as one part, as far as they fit. */
interface StoreTask {
  readonly kind: "store";
  readonly key: string;
  readonly dataDir: string;
  readonly ranges: readonly FileRange[];
  /** The parent's start. */
  readonly sinceLsn: Lsn;
  /** The backup's start; null if pages are not checked. */
  readonly checkedLsn: Lsn | null;
}

interface StoredPart {
  /** How far each file was read. One that no longer exists is absent. */
  readonly files: readonly BackupFile[];
  readonly readBytes: number;
  readonly badPage: string | null;
  /** The ranges that did not fit into the part. */
  readonly rest: readonly FileRange[];
}

/** Writes a part into a data directory. */
interface UnpackTask {
  readonly kind: "unpack";
  readonly key: string;
  readonly dataDir: string;
  readonly isDurable: boolean;
  /** The final sizes of files that a later backup has truncated. Deleted files have 0 bytes. */
  readonly shrunk: readonly BackupFile[];
}

export type DataTask =
  | StoreTask
  | UnpackTask
  /** Reads an object, which throws if it is missing or damaged. */
  | { readonly kind: "check_object"; readonly key: string }
  /** Checks a file of a stopped database, and throws at a damaged page. */
  | { readonly kind: "check_pages"; readonly dataDir: string; readonly path: string };

interface TaskResults {
  readonly store: StoredPart;
  /** The files that it wrote to. */
  readonly unpack: readonly string[];
  readonly check_object: null;
  /** The number of pages. */
  readonly check_pages: number;
}

/** A store whose tasks run in worker processes. */
export interface DelegatingStore extends ObjectStore {
  /** How many tasks at a time keep them busy. */
  readonly concurrency: number;
  delegate(task: DataTask, signal: AbortSignal): Promise<unknown>;
}

/** Returns how many tasks should run concurrently on a store. */
export function concurrencyOf(store: ObjectStore | DelegatingStore): number {
  return "concurrency" in store ? store.concurrency : IN_PROCESS_CONCURRENCY;
}

/** Runs a task, in a worker if the store has any. Once the promise has settled, the task no longer writes. */
export async function runDataTask<T extends DataTask>(
  store: ObjectStore | DelegatingStore,
  task: T,
  signal: AbortSignal,
): Promise<TaskResults[T["kind"]]> {
  signal.throwIfAborted();
  const running = "delegate" in store ? store.delegate(task, signal) : perform(store, task, signal);
  return await running as TaskResults[T["kind"]];
}

function perform(store: ObjectStore, task: DataTask, signal: AbortSignal): Promise<TaskResults[DataTask["kind"]]> {
  switch (task.kind) {
    case "store":
      return storePart(store, task, signal);
    case "unpack":
      return unpackPart(store, task, signal);
    case "check_object":
      return readObject(store, task.key).then(() => null);
    case "check_pages":
      return checkPages(task.dataDir, task.path, signal);
  }
}

/** The part that is being filled. */
interface Part {
  readonly buffer: Bytes;
  readonly pieces: PartPiece[];
  bytes: number;
}

/** A pool of part buffers. A fresh buffer costs a page fault for every 4 kB. */
const SPARE_BUFFERS: WeakRef<Bytes>[] = [];

/** Adds to a part those pages of a piece that the parent lacks. */
function keepChanges(part: Part, { path, offset, data }: Piece, knownBytes: number, sinceLsn: Lsn): void {
  const { buffer, pieces } = part;
  const step = knownBytes > offset ? DATA_PAGE_BYTES : data.length;
  for (let position = 0; position < data.length; position += step) {
    const page = data.subarray(position, position + step);
    if (offset + position + step <= knownBytes && isPageUnchanged(page, sinceLsn)) continue;
    buffer.set(page, part.bytes);
    part.bytes += page.length;

    // Adjacent pages extend the previous piece, which keeps the index small.
    const [lastPath, lastOffset = 0, lastLength = 0] = pieces.at(-1) ?? [];
    if (lastPath === path && lastOffset + lastLength === offset + position) {
      pieces[pieces.length - 1] = [path, lastOffset, lastLength + page.length];
    } else {
      pieces.push([path, offset + position, page.length]);
    }
  }
}

/**
 * Reads the ranges in their order, and stores as one object the pages that the parent backup lacks. A file whose pages
 * have no usable LSNs is stored in full. The server writes meanwhile, so a page may be torn and a file may grow
 * or vanish; replaying the backup's WAL repairs that.
 *
 * No further range is begun once the part has `PART_BYTES` or `MAX_PIECES`. One that was begun is read to its end,
 * unless the part reaches `MAX_PART_BYTES`. What is left is returned as `rest`, for the next part. The buffer has room
 * for that maximum, one more read and the list of pieces.
 *
 * A page with a wrong checksum is stored like any other. The first one is reported, and the caller decides.
 */
async function storePart(store: ObjectStore, task: StoreTask, signal: AbortSignal): Promise<StoredPart> {
  const { key, dataDir, ranges, sinceLsn, checkedLsn } = task;
  const buffer = SPARE_BUFFERS.pop()?.deref() ?? new Uint8Array(MAX_PART_BYTES + READ_BYTES + INDEX_BYTES);
  const part: Part = { buffer, pieces: [], bytes: 0 };
  const readBuffer = new Uint8Array(READ_BYTES);
  const files: BackupFile[] = [];
  const rest: FileRange[] = [];
  let readBytes = 0;
  let badPage: string | null = null;

  for (const range of ranges) {
    if (part.bytes >= PART_BYTES || part.pieces.length >= MAX_PIECES) {
      rest.push(range);
      continue;
    }
    for await (const piece of readPieces(dataDir, range.path, readBuffer, range.end ?? Infinity, range.offset)) {
      signal.throwIfAborted();
      const { path, offset, data } = piece;
      if (part.bytes >= MAX_PART_BYTES) {
        rest.push({ ...range, offset });
        break;
      }
      if (checkedLsn !== null) badPage ??= await findBadPage(dataDir, piece, checkedLsn);
      keepChanges(part, piece, range.knownBytes, sinceLsn);
      if (data.length > 0 || offset === 0) files.push({ path, bytes: offset + data.length });
      readBytes += data.length;
    }
  }

  await store.create(key, encodePart(buffer, part.bytes, part.pieces));
  SPARE_BUFFERS.push(new WeakRef(buffer));
  return { files, readBytes, badPage, rest };
}

/** Evicts a synced piece from the page cache. The next piece reuses that memory, which is cheaper than fresh pages. */
function uncache(dataDir: string, { path, offset, data }: Piece): void {
  if (Deno.build.os !== "linux") return;
  const fd = openSync(join(dataDir, path), "r");
  try {
    withLibc(FADVISE, (call) => call.posix_fadvise(fd, BigInt(offset), BigInt(data.length), FADV_DONTNEED));
  } finally {
    closeSync(fd);
  }
}

async function unpackPart(store: ObjectStore, task: UnpackTask, signal: AbortSignal): Promise<string[]> {
  const limits = new Map(task.shrunk.map(({ path, bytes }) => [path, bytes]));
  const part = await readObject(store, task.key);
  const wanted = decodePart(part).flatMap((piece) => {
    const bytes = (limits.get(piece.path) ?? Infinity) - piece.offset;
    return bytes > 0 ? [{ ...piece, data: piece.data.subarray(0, bytes) }] : [];
  });
  const files = Map.groupBy(wanted, ({ path }) => path);

  signal.throwIfAborted();
  await writePieces(task.dataDir, files, { isDurable: task.isDurable });
  if (task.isDurable) {
    for (const piece of wanted) {
      if (piece.data.length >= READ_BYTES) uncache(task.dataDir, piece);
    }
  }
  freeNow(part);
  return [...files.keys()];
}

async function checkPages(dataDir: string, path: string, signal: AbortSignal): Promise<number> {
  const firstBlock = firstCheckedBlock(path) ?? 0;
  using file = await Deno.open(join(dataDir, path));
  const buffer = new Uint8Array(READ_BYTES);
  let pages = 0;
  for (let length = READ_BYTES; length === READ_BYTES;) {
    signal.throwIfAborted();
    length = await readFully(file, buffer);
    for (let position = 0; position + DATA_PAGE_BYTES <= length; position += DATA_PAGE_BYTES, pages++) {
      if (hasValidChecksum(buffer.subarray(position, position + DATA_PAGE_BYTES), firstBlock + pages)) continue;
      throw new ArchiveDamage(
        `Block ${firstBlock + pages} of ${path} has a wrong checksum. ` +
          "Check the disk of the member that made the backup, clone it anew, and make a full backup",
      );
    }
  }
  return pages;
}
