/**
 * The directory of saved segments: copies of unarchived WAL outside the data directory, which survive a rewind or a
 * clone. A file is named `SYSTEM_ID-WAL_FILE`, because WAL file names repeat after a major upgrade.
 *
 * @module
 */
import { join } from "node:path";
import { destroyPath, listNames, nullIfMissing, writePrivateFile } from "../../../base/mod.ts";
import type { Bytes, WalRange } from "../../../pg/backup/archive/mod.ts";
import { freeBytesAt, segmentOfName } from "../../../pg/instance/mod.ts";
import type { ServingInstance } from "../member.ts";
import { readSegmentRange, walFileOf, wholeSegmentOf } from "./segment_files.ts";

/** The free space that the backlog needs in order to grow, and below which it shrinks. */
export const MIN_FREE_BYTES = { toGrow: 512 * 1024 ** 2, toRetain: 256 * 1024 ** 2 };

/** Returns the name of the saved segment that contains a range. Nodes also request segments by this name. */
export function savedNameOf(serving: ServingInstance, range: WalRange): string {
  return `${serving.systemId}-${walFileOf(serving, range)}`;
}

function walFileOfSavedName(name: string): string | null {
  return /^\d+-([0-9A-F]{24})$/.exec(name)?.[1] ?? null;
}

/** The inverse of {@linkcode savedNameOf}. Returns null unless the name is of this instance's database and history. */
export function segmentOfSavedName(serving: ServingInstance, name: string): number | null {
  const file = walFileOfSavedName(name);
  if (file === null) return null;
  const segment = segmentOfName(file, serving.segmentBytes);
  return name === savedNameOf(serving, wholeSegmentOf(serving, segment)) ? segment : null;
}

/** One node's saved segments. The directory is created for the first of them. */
export class SavedSegments {
  constructor(private readonly directory: string) {}

  async save(serving: ServingInstance, segment: number, bytes: Bytes): Promise<void> {
    await Deno.mkdir(this.directory, { recursive: true, mode: 0o700 });
    await writePrivateFile(this.#pathOf(serving, wholeSegmentOf(serving, segment)), bytes);
  }

  /** Returns null if the range's segment is not saved. */
  read(serving: ServingInstance, range: WalRange): Promise<Bytes | null> {
    return readSegmentRange(this.#pathOf(serving, range), serving, range);
  }

  /** Reads a segment by an untrusted name. Returns null if there is no such segment. */
  async readByName(name: string): Promise<Bytes | null> {
    if (walFileOfSavedName(name) === null) return null;
    return await nullIfMissing(Deno.readFile(join(this.directory, name)));
  }

  /** Deletes unwanted files, and the oldest wanted segments while space is short. Returns the remaining segments. */
  async prune(serving: ServingInstance, isWanted: (segment: number) => boolean): Promise<Set<number>> {
    const remaining = new Set<number>();
    // The names are sorted, so the oldest segment comes first. Once one is kept, all later wanted ones are kept too, so
    // that a lack of space never leaves a hole in the middle.
    for (const name of await listNames(this.directory)) {
      const path = join(this.directory, name);
      const segment = segmentOfSavedName(serving, name);
      if (segment === null || !isWanted(segment)) {
        await destroyPath(path, { kind: "unwanted" });
      } else if (remaining.size === 0 && await this.freeBytes() < MIN_FREE_BYTES.toRetain) {
        await destroyPath(path, { kind: "no_room" });
      } else {
        remaining.add(segment);
      }
    }
    return remaining;
  }

  async removeAll(): Promise<void> {
    await destroyPath(this.directory, { kind: "unwanted" });
  }

  async count(): Promise<number> {
    return (await listNames(this.directory)).length;
  }

  freeBytes(): Promise<number> {
    return freeBytesAt(this.directory);
  }

  /** Whether the directory is on the same file system as `path`. False while the directory does not exist. */
  async sharesDiskWith(path: string): Promise<boolean> {
    const directory = await nullIfMissing(Deno.stat(this.directory));
    const other = await Deno.stat(path);
    return directory?.dev === other.dev;
  }

  #pathOf(serving: ServingInstance, range: WalRange): string {
    return join(this.directory, savedNameOf(serving, range));
  }
}
