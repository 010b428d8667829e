/**
 * The task that writes one part of a base backup into a data directory.
 *
 * @module
 */
import { closeSync, openSync } from "node:fs";
import { join } from "node:path";
import { freeNow, withLibc } from "../../../base/mod.ts";
import { type BackupFile, type Piece, writePieces } from "../../instance/mod.ts";
import { type ObjectStore, readObject } from "../archive/mod.ts";
import { decodePart } from "./part.ts";

const FADVISE = { posix_fadvise: { parameters: ["i32", "i64", "i64", "i32"], result: "i32" } } as const;
const FADV_DONTNEED = 4;

/** Smaller pieces are left in the page cache. */
const MIN_EVICTED_BYTES = 1024 * 1024;

/** Writes a part into a data directory. */
export interface UnpackTask {
  readonly kind: "unpack";
  readonly key: string;
  readonly dataDir: string;
  readonly isDurable: boolean;
  /** The final sizes of files that a later backup has truncated. Deleted files have 0 bytes. */
  readonly shrunk: readonly BackupFile[];
}

/** Evicts a synced piece from the page cache. The next piece reuses that memory, which is cheaper than fresh pages. */
function evictFromPageCache(dataDir: string, { path, offset, data }: Piece): void {
  if (Deno.build.os !== "linux") return;
  const fd = openSync(join(dataDir, path), "r");
  try {
    // The result is ignored: if the advice fails, the pages merely stay cached.
    withLibc(FADVISE, (call) => call.posix_fadvise(fd, BigInt(offset), BigInt(data.length), FADV_DONTNEED));
  } finally {
    closeSync(fd);
  }
}

/** Drops the bytes that a later backup of the chain has truncated or deleted. */
function clipToFinalSizes(pieces: readonly Piece[], shrunk: readonly BackupFile[]): Piece[] {
  const finalSizes = new Map(shrunk.map(({ path, bytes }) => [path, bytes]));
  const clipped: Piece[] = [];
  for (const piece of pieces) {
    const finalSize = finalSizes.get(piece.path);
    if (finalSize === undefined) {
      clipped.push(piece);
    } else if (finalSize > piece.offset) {
      clipped.push({ ...piece, data: piece.data.subarray(0, finalSize - piece.offset) });
    }
  }
  return clipped;
}

/** Downloads a part, and writes its pieces (byte ranges of files). Returns the paths of the files that it wrote to. */
export async function unpackPart(store: ObjectStore, task: UnpackTask, signal: AbortSignal): Promise<string[]> {
  const part = await readObject(store, task.key);
  const wanted = clipToFinalSizes(decodePart(part), task.shrunk);
  const files = Map.groupBy(wanted, ({ path }) => path);

  signal.throwIfAborted();
  await writePieces(task.dataDir, files, { isDurable: task.isDurable });
  if (task.isDurable) {
    for (const piece of wanted) {
      if (piece.data.length >= MIN_EVICTED_BYTES) evictFromPageCache(task.dataDir, piece);
    }
  }
  // The pieces are views into `part`, so their data is unusable from here on.
  freeNow(part);
  return [...files.keys()];
}
