/**
 * The task that reads ranges of a running server's files, and stores them as one part of a base backup.
 *
 * A part is one object in the repository. It holds pieces, which are contiguous byte ranges of files (`part.ts`). The
 * parent is the backup on which an incremental backup builds.
 *
 * @module
 */
import { freeNow, type Lsn } from "../../../base/mod.ts";
import {
  type BackupFile,
  DATA_PAGE_BYTES,
  findBadPage,
  isPageUnchanged,
  type Piece,
  readPieces,
} from "../../instance/mod.ts";
import type { Bytes, ObjectStore } from "../archive/mod.ts";
import { encodePart, type PartPiece } from "./part.ts";

/** A part is about this large. No range of a task may be planned larger. */
export const PART_BYTES = 8 * 1024 * 1024;
/** A part ends at about this many pieces, so that its index fits into `INDEX_BYTES`. */
export const MAX_PIECES = 512;
const READ_BYTES = 1024 * 1024;
const INDEX_BYTES = 1024 * 1024;
/** The hard limit of a part, for a file that has grown since it was listed. */
const MAX_PART_BYTES = 2 * PART_BYTES;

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
export interface StoreTask {
  readonly kind: "store";
  readonly key: string;
  readonly dataDir: string;
  readonly ranges: readonly FileRange[];
  /** The parent's start LSN. Pages last changed before it are omitted. */
  readonly sinceLsn: Lsn;
  /** The backup's start; null if pages are not checked. */
  readonly checkedLsn: Lsn | null;
}

export interface StoredPart {
  /** How far each file was read. One that no longer exists is absent. */
  readonly files: readonly BackupFile[];
  readonly readBytes: number;
  /** Describes the first page with a wrong checksum; null if none was found. */
  readonly badPage: string | null;
  /** The ranges that did not fit into the part. */
  readonly rest: readonly FileRange[];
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
function appendChangedPages(part: Part, { path, offset, data }: Piece, knownBytes: number, sinceLsn: Lsn): void {
  const { buffer, pieces } = part;
  // What the parent does not have at all is copied in one step.
  const step = knownBytes > offset ? DATA_PAGE_BYTES : data.length;
  for (let position = 0; position < data.length; position += step) {
    const page = data.subarray(position, position + step);
    const isInParent = offset + position + step <= knownBytes;
    if (isInParent && isPageUnchanged(page, sinceLsn)) continue;
    buffer.set(page, part.bytes);
    part.bytes += page.length;

    addToIndex(pieces, path, offset + position, page.length);
  }
}

/** Adds a range to a part's index. An adjacent range extends the last entry, which keeps the index small. */
function addToIndex(pieces: PartPiece[], path: string, offset: number, length: number): void {
  const last = pieces.at(-1);
  if (last) {
    const [lastPath, lastOffset, lastLength] = last;
    if (lastPath === path && lastOffset + lastLength === offset) {
      pieces[pieces.length - 1] = [path, lastOffset, lastLength + length];
      return;
    }
  }
  pieces.push([path, offset, length]);
}

/**
 * Reads the ranges in their order, and stores as one object the pages that the parent backup lacks. A file whose pages
 * have no usable LSNs is stored in full. The server writes meanwhile, so a page may be torn and a file may grow
 * or vanish; replaying the backup's WAL repairs that.
 *
 * No further range is begun once the part has `PART_BYTES` or `MAX_PIECES`. One that was begun is read to its end,
 * unless the part reaches `MAX_PART_BYTES`. What is left is returned as `rest`, for the next part. The buffer holds
 * that maximum, one more read and the list of pieces.
 *
 * A page with a wrong checksum is stored like any other. The first one is reported, and the caller decides.
 */
export async function storePart(store: ObjectStore, task: StoreTask, signal: AbortSignal): Promise<StoredPart> {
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
      if (checkedLsn !== null && badPage === null) badPage = await findBadPage(dataDir, piece, checkedLsn);
      appendChangedPages(part, piece, range.knownBytes, sinceLsn);
      // An empty piece at offset 0 stands for an empty file, which the manifest must list too.
      if (data.length > 0 || offset === 0) files.push({ path, bytes: offset + data.length });
      readBytes += data.length;
    }
  }

  await store.create(key, encodePart(buffer, part.bytes, part.pieces));
  freeNow(readBuffer);
  SPARE_BUFFERS.push(new WeakRef(buffer));
  return { files, readBytes, badPage, rest };
}
