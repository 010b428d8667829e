/**
 * Maps ranges of WAL to segment files, and reads those files while PostgreSQL may be recycling them.
 *
 * @module
 */
import { nullIfMissing, pathExists, readFully } from "../../../base/mod.ts";
import { type Bytes, hasOwnWalPages, timelineOfSegment, type WalRange } from "../../../pg/backup/archive/mod.ts";
import { segmentOf, walSegmentName } from "../../../pg/instance/mod.ts";
import type { ServingInstance } from "../member.ts";

/** Returns the range of a complete segment, with the timeline in its file name. */
export function wholeSegmentOf({ history, segmentBytes }: ServingInstance, segment: number): WalRange {
  return {
    timeline: timelineOfSegment(history, segment, segmentBytes),
    startLsn: segment * segmentBytes,
    endLsn: (segment + 1) * segmentBytes,
  };
}

/** The name of the file that has a range. */
export function walFileOf({ segmentBytes }: ServingInstance, { timeline, startLsn }: WalRange): string {
  return walSegmentName(timeline, segmentOf(startLsn, segmentBytes), segmentBytes);
}

/** Reads a range from a segment file. Returns null if the file is missing, too short or recycled. */
export async function readSegmentRange(
  path: string,
  { segmentBytes }: ServingInstance,
  { startLsn, endLsn }: WalRange,
): Promise<Bytes | null> {
  using file = await nullIfMissing(Deno.open(path));
  if (file === null) return null;
  const bytes = new Uint8Array(endLsn - startLsn);
  await file.seek(startLsn % segmentBytes, Deno.SeekMode.Start);
  // PostgreSQL renames a file before it recycles it, so the name must still exist after the read.
  const isComplete = await readFully(file, bytes) === bytes.length && await pathExists(path);
  return isComplete && hasOwnWalPages(bytes, startLsn) ? bytes : null;
}
