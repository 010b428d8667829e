import { join } from "node:path";
import type { Lsn } from "../../base/mod.ts";
import { writeDurably } from "./files.ts";

/** The number of the WAL segment that holds an LSN. */
export function segmentOf(lsn: Lsn, segmentBytes: number): number {
  return Math.floor(lsn / segmentBytes);
}

function hex(value: number): string {
  return value.toString(16).toUpperCase().padStart(8, "0");
}

/**
 * Returns PostgreSQL's file name of a WAL segment.
 *
 * @param timeline The timeline.
 * @param segment The number.
 * @param segmentBytes The WAL segment size.
 * @returns Its name.
 */
export function walSegmentName(
  timeline: number,
  segment: number,
  segmentBytes: number,
): string {
  const perHigh = 2 ** 32 / segmentBytes;
  const high = Math.floor(segment / perHigh);
  return `${hex(timeline)}${hex(high)}${hex(segment % perHigh)}`;
}

/** The number of a WAL segment, from the name of its file. */
export function segmentOfName(name: string, segmentBytes: number): number {
  return parseInt(name.slice(8, 16), 16) * (2 ** 32 / segmentBytes) +
    parseInt(name.slice(16, 24), 16);
}

/** The names in pg_wal that match a pattern. */
export async function listWalFiles(
  dataDir: string,
  pattern: RegExp,
): Promise<string[]> {
  const names: string[] = [];
  for await (const { name } of Deno.readDir(join(dataDir, "pg_wal"))) {
    if (pattern.test(name)) names.push(name);
  }
  return names.sort();
}

/** A whole segment. */
export interface WalFile {
  readonly name: string;
  readonly bytes: Uint8Array;
}

/** Puts a segment into `pg_wal`. A crash leaves it whole or not at all. */
export async function putWalFile(
  { dataDir }: { readonly dataDir: string },
  { name, bytes }: WalFile,
): Promise<void> {
  await writeDurably(join(dataDir, "pg_wal", name), bytes);
}
