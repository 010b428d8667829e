/**
 * The names of the files in `pg_wal`. A segment's name consists of three numbers of eight hexadecimal digits: the
 * timeline, the upper 32 bits of its LSNs, and its index within that 4 GB range.
 *
 * For example, with 16 MB segments, LSN 1/2A000028 on timeline 5 is in the file 00000005 00000001 0000002A.
 *
 * @module
 */
import { join } from "node:path";
import { hex, type Lsn } from "../../../base/mod.ts";

const RANGE_BYTES = 2 ** 32;

export const SEGMENT_FILE_NAME = /^[0-9A-F]{24}$/;
export const HISTORY_FILE_NAME = /^[0-9A-F]{8}\.history$/;

/** The number of the WAL segment that holds an LSN. */
export function segmentOf(lsn: Lsn, segmentBytes: number): number {
  return Math.floor(lsn / segmentBytes);
}

/** Returns PostgreSQL's file name of a WAL segment. */
export function walSegmentName(timeline: number, segment: number, segmentBytes: number): string {
  const segmentsPerRange = RANGE_BYTES / segmentBytes;
  const range = Math.floor(segment / segmentsPerRange);
  return `${hex(timeline, 8)}${hex(range, 8)}${hex(segment % segmentsPerRange, 8)}`;
}

/** The number of a WAL segment, from the name of its file. */
export function segmentOfName(name: string, segmentBytes: number): number {
  const range = parseInt(name.slice(8, 16), 16);
  const index = parseInt(name.slice(16, 24), 16);
  return range * (RANGE_BYTES / segmentBytes) + index;
}

/** The timeline of a segment or history file, from its name. */
export function timelineOfName(name: string): number {
  return parseInt(name.slice(0, 8), 16);
}

/** PostgreSQL's name of a timeline's history file. */
export function historyFileName(timeline: number): string {
  return `${hex(timeline, 8)}.history`;
}

/** Lists the names in `pg_wal` that match a pattern, sorted by timeline and then by position. */
export async function listWalFiles(dataDir: string, pattern: RegExp): Promise<string[]> {
  const entries = await Array.fromAsync(Deno.readDir(join(dataDir, "pg_wal")));
  return entries.map(({ name }) => name).filter((name) => pattern.test(name)).sort();
}
