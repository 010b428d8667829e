/**
 * Sizes `max_slot_wal_keep_size` from the disk. Without a limit, the slot of a standby that is down would fill
 * the primary's disk. With too low a limit, that standby would need a new clone after a short outage.
 *
 * @module
 */
import { nullIfMissing } from "../../../base/mod.ts";
import type { DataDir } from "../host/data_dir.ts";
import { freeBytesAt } from "../host/disk.ts";
import { listWalFiles, SEGMENT_FILE_NAME } from "../wal/file_names.ts";

/** PostgreSQL removes WAL only at a checkpoint, so this much must stay free for the WAL until then. */
const MARGIN_BYTES = 2 ** 31;

/** The largest share of the available space that slots may use. */
const MAX_SHARE = 0.9;

const MB = 2 ** 20;
/** The WAL retention limit while the disk can't be measured yet. */
const FALLBACK_BYTES = 1024 * MB;
/** A smaller change of the limit is not worth a reload. */
const TOLERANCE = 0.1;

/** The current limit of one instance. */
export class SlotRetention {
  /** Null until the disk has been measured. */
  #limitBytes: number | null = null;

  constructor(private readonly data: DataDir) {}

  /** The value for `max_slot_wal_keep_size`. */
  async setting(): Promise<string> {
    if (this.#limitBytes === null) await this.update(0);
    return `${Math.floor((this.#limitBytes ?? FALLBACK_BYTES) / MB)}MB`;
  }

  /** Measures the disk, and returns whether the limit has changed. See {@linkcode retentionBytes} for `neededBytes`. */
  async update(neededBytes: number): Promise<boolean> {
    const availableBytes = await nullIfMissing(measureWalSpace(this.data));
    // There is no valid data directory to measure, as before the first clone. Keep the current limit.
    if (availableBytes === null) return false;

    const bytes = retentionBytes(availableBytes, neededBytes);
    const previous = this.#limitBytes;
    const isMinorChange = previous !== null && Math.abs(bytes - previous) < TOLERANCE * previous;
    if (isMinorChange) return false;
    this.#limitBytes = bytes;
    return true;
  }
}

/**
 * How much WAL slots may retain. This is normally half of the available space. Commits depend on the synchronous
 * standbys, so the limit rises well before one of them would lose its slot. For example, with 100 GB available it is 50
 * GB, and becomes 90 GB once 25 GB are needed.
 *
 * @param neededBytes The WAL that the synchronous standbys still need.
 */
export function retentionBytes(availableBytes: number, neededBytes: number): number {
  const normalLimit = availableBytes / 2;
  if (neededBytes < normalLimit / 2) return normalLimit;

  const raisedLimit = Math.min(MAX_SHARE * availableBytes, availableBytes - MARGIN_BYTES);
  // On a small disk, the margin would push the raised limit below the normal one.
  return Math.max(normalLimit, raisedLimit);
}

/** The disk space available for WAL: the free space plus the existing segments. Null if pg_control is invalid. */
export async function measureWalSpace(data: DataDir): Promise<number | null> {
  const control = await data.control();
  if (!control) return null;
  const files = await listWalFiles(data.path, SEGMENT_FILE_NAME);
  return await freeBytesAt(data.file("pg_wal")) + files.length * control.segmentBytes;
}
