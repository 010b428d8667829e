/**
 * PostgreSQL's data pages. Backups and clones verify their checksums to detect corruption early. An incremental backup
 * also reads a page's LSN to skip unchanged pages.
 *
 * @module
 */
import { basename, dirname, join } from "node:path";
import { type Lsn, nullIfMissing, pause, readFully } from "../../../base/mod.ts";
import { CLOCK } from "../host/polling.ts";
import type { Piece } from "./file_pieces.ts";
import { RELATION as RELATION_NAME } from "./listing.ts";

/** The size of a page of a table or index. */
export const DATA_PAGE_BYTES = 8192;
const PAGE_WORDS = DATA_PAGE_BYTES / 4;
const PAGES_PER_FILE = 131_072;
/** The path of a relation file. Captures the database's OID, the fork's suffix and the segment number. */
const RELATION = /^(?:global|(?:base|pg_tblspc\/\d+\/PG_\w+)\/(\d+))\/\d+(_[a-z]+)?(?:\.(\d+))?$/;
const FNV_PRIME = 16_777_619;
/** The checksum is the low half of this 32-bit word of a page. */
const CHECKSUM_WORD = 2;
/** The pauses before each further read of a failing page. A write that tore the first read has ended by the last. */
const REREAD_PAUSES_MS = [0, 50, 1000];
/** No server writes this much WAL during one backup, so a later position in a page is garbage. */
const MAX_WAL_BYTES = 2 ** 44;

/** The start values of the 32 sums, which are part of PostgreSQL's page format. */
// deno-fmt-ignore
const SEEDS = [
  0x5b1f36e9, 0xb8525960, 0x02ab50aa, 0x1de66d2a, 0x79ff467a, 0x9bb9f8a3, 0x217e7cd2, 0x83e13d2c,
  0xf8d4474f, 0xe39eb970, 0x42c6ae16, 0x993216fa, 0x7b093b5d, 0x98daff3c, 0xf718902a, 0x0b1c9cdb,
  0xe58f764b, 0x187636bc, 0x5d7b3bb1, 0xe73de7de, 0x92bec979, 0xcca6c0b2, 0x304a0979, 0x85aa43d4,
  0x783125bb, 0x6ca8eaa2, 0xe407eac6, 0x4b5cfc3e, 0x9fbf8c76, 0x15ca20be, 0xf2ca9fd3, 0x959bd756,
];

/** The path of a table's or an index's first file, given any of its files that hold data; null for other files. */
export function relationOf(path: string): string | null {
  if (!/^(?:base|pg_tblspc)\//.test(path)) return null;
  const [, filenode, fork] = RELATION_NAME.exec(basename(path)) ?? [];
  if (filenode === undefined || fork === "init") return null;
  return join(dirname(path), filenode);
}

/**
 * Some relations, one on each line: the path of its first file, and optionally a space and a description. Unlike an
 * array, one string costs Raft's thread almost nothing to receive and to pass to another thread.
 */
export type RelationList = string;

/** The paths in a list, as {@linkcode relationOf} returns them. */
export function pathsOfRelations(list: RelationList): Set<string> {
  return new Set(list.split("\n").flatMap((line) => line === "" ? [] : line.split(" ", 1)));
}

/** Returns the database's OID if a file is the main fork of one of its relations, and null otherwise. */
export function databaseOfMainFork(path: string): string | null {
  const [, database = null, fork] = RELATION.exec(path) ?? [];
  return fork === undefined ? database : null;
}

/**
 * The number of a file's first block; null if its pages are not checked. The free space map is not logged, so it may
 * have a torn page. PostgreSQL rebuilds that.
 */
export function firstCheckedBlock(path: string): number | null {
  const [match, , fork, segment = "0"] = RELATION.exec(path) ?? [];
  if (match === undefined || fork === "_fsm") return null;
  return Number(segment) * PAGES_PER_FILE;
}

/** Reads `pd_lsn`, the position of the page's last change. Its high half is stored first. */
function lsnOfPage(page: Uint8Array): Lsn {
  const view = new DataView(page.buffer, page.byteOffset);
  return view.getUint32(0, true) * 2 ** 32 + view.getUint32(4, true);
}

/** Whether a page is known to be unchanged since an LSN. A page that has not been WAL-logged counts as changed. */
export function isPageUnchanged(page: Uint8Array, sinceLsn: Lsn): boolean {
  if (page.length < DATA_PAGE_BYTES) return false;
  const lsn = lsnOfPage(page);
  // Index builds use the placeholder LSN 1.
  return lsn > 1 && lsn < sinceLsn;
}

/** One step of the checksum: `CHECKSUM_COMP` in PostgreSQL's `checksum_impl.h`. */
function mix(sum: number, word = 0): number {
  const mixed = sum ^ word;
  return Math.imul(mixed, FNV_PRIME) ^ (mixed >>> 17);
}

/**
 * Computes `pg_checksum_page`. The page is treated as rows of 32 words, each column is summed separately, and the sums
 * are combined with the block number.
 *
 * The page must be aligned to four bytes. Its stored checksum is zeroed during the call, and then restored.
 */
export function pageChecksum(page: Uint8Array, block: number): number {
  const words = new Int32Array(page.buffer, page.byteOffset, PAGE_WORDS);
  const word = words[CHECKSUM_WORD] ?? 0;
  words[CHECKSUM_WORD] = word & ~0xffff;
  let total = block;
  // Each step of a sum depends on the previous one. Interleaving four sums keeps the CPU's pipeline busy.
  for (let column = 0; column < SEEDS.length; column += 4) {
    let a = (SEEDS[column] ?? 0) | 0;
    let b = (SEEDS[column + 1] ?? 0) | 0;
    let c = (SEEDS[column + 2] ?? 0) | 0;
    let d = (SEEDS[column + 3] ?? 0) | 0;
    for (let position = column; position < PAGE_WORDS; position += SEEDS.length) {
      a = mix(a, words[position]);
      b = mix(b, words[position + 1]);
      c = mix(c, words[position + 2]);
      d = mix(d, words[position + 3]);
    }
    // Two rounds of zeros follow the page.
    total ^= mix(mix(a)) ^ mix(mix(b)) ^ mix(mix(c)) ^ mix(mix(d));
  }
  words[CHECKSUM_WORD] = word;
  // The result is never 0, which marks a page without a checksum.
  return (total >>> 0) % 0xffff + 1;
}

/** Whether a page matches its checksum. A new page has none, and is valid if it is all zeros. */
export function hasValidChecksum(page: Uint8Array, block: number): boolean {
  const stored = new DataView(page.buffer, page.byteOffset).getUint16(4 * CHECKSUM_WORD, true);
  return stored === 0 ? page.every((byte) => byte === 0) : stored === pageChecksum(page, block);
}

/** Reads a page again, into `page`. Returns false if the file has been truncated or deleted. */
async function readPageAgain(path: string, offset: number, page: Uint8Array): Promise<boolean> {
  using file = await nullIfMissing(Deno.open(path));
  if (!file) return false;
  await file.seek(offset, Deno.SeekMode.Start);
  const reread = new Uint8Array(page.length);
  if (await readFully(file, reread) < reread.length) return false;
  page.set(reread);
  return true;
}

/**
 * Verifies the pages that a backup has read from a running server, and describes the first corrupt one. A mismatch may
 * be a torn read, so the page is read again, into the piece. A page modified after `startLsn` is ignored, because
 * replay overwrites it.
 */
export async function findBadPage(
  dataDir: string,
  { path, offset, data }: Piece,
  startLsn: Lsn,
): Promise<string | null> {
  const firstBlock = firstCheckedBlock(path);
  if (firstBlock === null) return null;
  for (let position = 0; position + DATA_PAGE_BYTES <= data.length; position += DATA_PAGE_BYTES) {
    const page = data.subarray(position, position + DATA_PAGE_BYTES);
    const block = firstBlock + (offset + position) / DATA_PAGE_BYTES;
    for (let rereads = 0; !hasValidChecksum(page, block); rereads++) {
      const lsn = lsnOfPage(page);
      const isOverwrittenByReplay = lsn >= startLsn && lsn < startLsn + MAX_WAL_BYTES;
      if (isOverwrittenByReplay) break;
      const pauseMs = REREAD_PAUSES_MS[rereads];
      if (pauseMs === undefined) return `Block ${block} of ${path} has an invalid checksum`;
      await pause(CLOCK, pauseMs);
      const stillExists = await readPageAgain(join(dataDir, path), offset + position, page);
      // Replay repeats the truncation or deletion, so the remaining pages do not matter either.
      if (!stillExists) return null;
    }
  }
  return null;
}
