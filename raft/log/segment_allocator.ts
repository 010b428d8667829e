/**
 * Preallocates log segments by filling them with zeros, in the background.
 *
 * A full disk is then detected before a record is written, and not in the middle of one. It also guarantees that
 * unwritten space reads as zeros, which recovery depends on.
 *
 * @module
 */
import { messageOf } from "../../base/mod.ts";
import { DiskFullError } from "../errors.ts";
import type { FileSystem, StoreFile } from "./file_system.ts";
import { logSegmentName } from "./segment_header.ts";

/** The size of one zero-fill write; small, so that it does not delay syncs of the active segment. */
const FILL_CHUNK_BYTES = 256 * 1024;

/** A preallocated segment file. Its zeros are really written, so its space is reserved. */
interface BlankSegment {
  readonly sequence: number;
  readonly file: StoreFile;
  readonly sizeBytes: number;
}

/** Extends a segment with zeros to `sizeBytes`, durably. */
async function fill(blank: BlankSegment, sizeBytes: number): Promise<BlankSegment> {
  const zeros = new Uint8Array(Math.min(FILL_CHUNK_BYTES, sizeBytes));
  let offset = blank.sizeBytes;
  while (offset < sizeBytes) {
    const chunk = zeros.subarray(0, Math.min(zeros.length, sizeBytes - offset));
    await blank.file.write(offset, chunk);
    await blank.file.syncData();
    offset += chunk.length;
  }
  return { ...blank, sizeBytes: offset };
}

/** Deletes a partly filled segment, to give a full disk its space back. */
async function discard(files: FileSystem, blank: BlankSegment): Promise<void> {
  blank.file.close();
  await files.remove(logSegmentName(blank.sequence));
}

/**
 * Keeps one preallocated segment ready. The spare's number is not checked: until `take` succeeds, every call must pass
 * the same `sequence`, that of the log's next segment. Await each asynchronous call before making another.
 */
export class SegmentAllocator {
  #spare: BlankSegment | null = null;
  /** The background allocation in progress. It never rejects. */
  #pending: Promise<void> | null = null;
  /** Only one background attempt per segment, so that a nearly full disk is not filled repeatedly. */
  #attempted = false;

  constructor(
    private readonly files: FileSystem,
    /** The normal size of a segment. */
    private readonly segmentBytes: number,
    /** Receives background failures. */
    private readonly warn: (message: string) => void,
  ) {}

  /** Starts preallocating the next segment in the background, unless one is ready. */
  prepare(sequence: number): void {
    if (this.#spare !== null || this.#attempted) return;
    this.#attempted = true;
    this.#pending = this.#allocateInBackground(sequence);
  }

  /**
   * Returns a blank segment of at least `sizeBytes`, whose content and directory entry are durable. The caller must
   * close its file.
   *
   * @throws {DiskFullError} When it cannot be reserved; a later call tries again.
   */
  async take(sequence: number, sizeBytes: number): Promise<BlankSegment> {
    await this.#pending;
    if (this.#spare === null || this.#spare.sizeBytes < sizeBytes) await this.#allocate(sequence, sizeBytes);
    const taken = this.#spare;
    this.#spare = null;
    this.#attempted = false;
    if (taken === null) throw new DiskFullError("the next Raft log segment");
    return taken;
  }

  /** Reuses a blank segment found at startup. If it is too short, `take` extends it. */
  async adopt(sequence: number): Promise<void> {
    const file = await this.files.open(logSegmentName(sequence));
    this.#spare = { sequence, file, sizeBytes: await file.size() };
    // The previous process may have crashed before it synced the file or its name.
    await file.syncData();
    await this.files.syncDirectory();
  }

  /** Waits for background work and closes the spare file. */
  async close(): Promise<void> {
    await this.#pending;
    this.#spare?.file.close();
    this.#spare = null;
  }

  /** Creates the spare segment, or extends the existing one. */
  async #allocate(sequence: number, sizeBytes: number): Promise<void> {
    const existing = this.#spare;
    const blank = existing ?? { sequence, file: await this.files.create(logSegmentName(sequence)), sizeBytes: 0 };
    // A failure deletes the file, so it counts as the spare again only once it is filled.
    this.#spare = null;
    try {
      const filled = await fill(blank, sizeBytes);
      if (existing === null) await this.files.syncDirectory();
      this.#spare = filled;
    } catch (error) {
      await discard(this.files, blank);
      throw error;
    }
  }

  async #allocateInBackground(sequence: number): Promise<void> {
    try {
      await this.#allocate(sequence, this.segmentBytes);
    } catch (error) {
      // take() retries and reports the error.
      this.warn(`Could not preallocate the next Raft log segment: ${messageOf(error)}`);
    } finally {
      this.#pending = null;
    }
  }
}
