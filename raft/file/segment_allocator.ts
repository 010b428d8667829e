import { messageOf } from "../../base/mod.ts";
import { DiskFullError } from "./errors.ts";
import type { FileSystem, StoreFile } from "./file_system.ts";
import { logSegmentName } from "./segment.ts";

/** The size of one zero-fill write; small, so that it does not delay syncs of the active segment. */
const FILL_CHUNK_BYTES = 256 * 1024;

/** A preallocated segment file. Its zeros are really written, so its space is reserved. */
export interface BlankSegment {
  readonly sequence: number;
  readonly file: StoreFile;
  readonly sizeBytes: number;
}

/** Keeps one preallocated segment ready. */
export interface SegmentAllocator {
  /** Starts preallocating the next segment in the background, unless one is ready. */
  prepare(sequence: number): void;
  /**
   * Returns a blank segment whose content and directory entry are durable.
   *
   * @throws {DiskFullError} When it cannot be reserved; a later call tries again.
   */
  take(sequence: number, sizeBytes: number): Promise<BlankSegment>;
  /** Reuses a blank segment found at startup. */
  adopt(sequence: number): Promise<void>;
  /** Waits for background work and closes the spare file. */
  close(): Promise<void>;
}

/** Options for {@linkcode createSegmentAllocator}. */
export interface SegmentAllocatorOptions {
  /** The normal size of a segment. */
  readonly segmentBytes: number;
  /** Receives background failures. */
  readonly warn: (message: string) => void;
}

async function fill(
  files: FileSystem,
  blank: BlankSegment,
  sizeBytes: number,
  fresh: boolean,
): Promise<BlankSegment> {
  const zeros = new Uint8Array(Math.min(FILL_CHUNK_BYTES, sizeBytes));
  let at = blank.sizeBytes;
  while (at < sizeBytes) {
    const chunk = zeros.subarray(0, Math.min(zeros.length, sizeBytes - at));
    await blank.file.write(at, chunk);
    await blank.file.syncData();
    at += chunk.length;
  }
  if (fresh) await files.syncDirectory();
  return { ...blank, sizeBytes: at };
}

/** Deletes a partly filled segment, to give a full disk its space back. */
async function discard(files: FileSystem, blank: BlankSegment): Promise<void> {
  blank.file.close();
  await files.remove(logSegmentName(blank.sequence));
}

/**
 * Creates a segment preallocator.
 *
 * @param files The directory.
 * @param options The size and where warnings go.
 * @returns The preallocator.
 */
export function createSegmentAllocator(
  files: FileSystem,
  options: SegmentAllocatorOptions,
): SegmentAllocator {
  let spare: BlankSegment | null = null;
  let pending: Promise<void> | null = null;
  // Only one background attempt per segment, so that a nearly full disk is not filled repeatedly.
  let attempted = false;

  async function make(sequence: number, sizeBytes: number): Promise<void> {
    const found = spare;
    const blank = found ?? {
      sequence,
      file: await files.create(logSegmentName(sequence)),
      sizeBytes: 0,
    };
    spare = null;
    try {
      spare = await fill(files, blank, sizeBytes, found === null);
    } catch (error) {
      await discard(files, blank);
      throw error;
    }
  }

  async function makeAhead(sequence: number): Promise<void> {
    try {
      await make(sequence, options.segmentBytes);
    } catch (error) {
      // take() retries and reports the error.
      options.warn(`The log's next segment is not ready: ${messageOf(error)}`);
    } finally {
      pending = null;
    }
  }

  return {
    prepare: (sequence) => {
      if (spare !== null || attempted) return;
      attempted = true;
      pending = makeAhead(sequence);
    },
    take: async (sequence, sizeBytes) => {
      await pending;
      if (spare === null || spare.sizeBytes < sizeBytes) {
        await make(sequence, sizeBytes);
      }
      const taken = spare;
      spare = null;
      attempted = false;
      if (taken === null) throw new DiskFullError("the log's next segment");
      return taken;
    },
    adopt: async (sequence) => {
      const file = await files.open(logSegmentName(sequence));
      spare = { sequence, file, sizeBytes: await file.size() };
      await file.syncData();
      await files.syncDirectory();
    },
    close: async () => {
      await pending;
      spare?.file.close();
      spare = null;
    },
  };
}
