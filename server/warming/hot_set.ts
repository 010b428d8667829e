/**
 * The hot set: the blocks that the primary uses repeatedly. It is a list of parts, the hottest first, each a JSON text
 * of bounded size. So a node never handles more than one part at a time, however large `shared_buffers` is.
 *
 * ```text
 * part    {"database": OID, "chunks": [chunk, …]}
 * chunk   [tablespace, filenode, fork, number, mask]   64 blocks; the mask's highest bit stands for the first
 * ```
 *
 * @module
 */
import * as v from "valibot";
import { nullIf } from "../../base/mod.ts";

export const CHUNK_BLOCKS = 64;
export const MAX_PART_CHUNKS = 1024;
/** Covers 512 GB if the hot blocks are adjacent, and 8 GB if no two share a chunk. A chunk takes up to 60 bytes. */
export const MAX_CHUNKS = 2 ** 20;
/** Each database has its own parts, which may be far from full. */
export const MAX_PARTS = 4096;
/** The most that is loaded under one lock: 2 MB. */
export const MAX_RANGE_BLOCKS = 256;
/** What a standby leaves to replay and the catalogs. If the blocks of a pass do not all fit, they evict each other. */
const SPARE_BUFFERS = { share: 0.1, min: 1024 };
/** A pass that reads less than this share of the blocks has only followed the usual turnover. */
const TURNOVER_SHARE = 0.05;
/** If a sample misses more than this share, the workload has moved to other pages. */
const MOVED_SHARE = 0.1;
/** The rest after a pass is a multiple of its duration. Even a hot set that never stops moving gets some. */
const PASS_REST = { factor: 20, factorIfMoved: 4, maxMs: 1_800_000 };

/** By PostgreSQL's fork number. */
const FORKS = ["main", "fsm", "vm", "init"] as const;

function integerBelow(limit: number): v.GenericSchema<number> {
  return v.pipe(v.number(), v.integer(), v.minValue(0), v.maxValue(limit - 1));
}

const OID = integerBelow(2 ** 32);
const MASK = v.pipe(v.string(), v.regex(/^-?\d{1,19}$/));
const CHUNK = v.tuple([OID, OID, integerBelow(FORKS.length), integerBelow(2 ** 32 / CHUNK_BLOCKS), MASK]);
const PART = v.object({ database: OID, chunks: v.pipe(v.array(CHUNK), v.maxLength(MAX_PART_CHUNKS)) });
const SIZE = v.object({ blocks: integerBelow(2 ** 32), parts: integerBelow(MAX_PARTS + 1) });
const MALFORMED = "The primary's list of hot pages is malformed";

export interface HotSet {
  /** How many blocks are hot, including those that exceed the list's bounds. */
  readonly blocks: number;
  readonly parts: readonly string[];
}

export type HotPart = v.InferOutput<typeof PART>;

/** Consecutive blocks of one fork. */
export interface BlockRange {
  readonly first: number;
  readonly count: number;
}

/** The hot blocks of one fork of a relation. */
export interface HotFork {
  readonly tablespace: number;
  readonly filenode: number;
  readonly fork: typeof FORKS[number];
  readonly ranges: BlockRange[];
}

/**
 * Fetches and checks a whole list before anything is loaded, since a pass may outlast the primary's copy.
 *
 * @param fetchPart Returns null if the primary no longer has this list.
 */
export async function fetchHotSet(
  size: { readonly blocks: number; readonly parts: number },
  fetchPart: (index: number) => Promise<string | null>,
): Promise<HotSet> {
  if (!v.is(SIZE, size)) throw new Error(MALFORMED);
  const parts: string[] = [];
  while (parts.length < size.parts) {
    const part = await fetchPart(parts.length);
    if (part === null) throw new Error("The primary has replaced its list of hot pages");
    parsePart(part);
    parts.push(part);
  }
  return { blocks: size.blocks, parts };
}

/** Parses a part from another node. Throws if it is malformed. */
export function parsePart(text: unknown): HotPart {
  const parsed = v.safeParse(PART, typeof text === "string" ? parseJsonOrNull(text) : null);
  if (parsed.success) return parsed.output;
  throw new Error(MALFORMED);
}

function parseJsonOrNull(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch (error) {
    return nullIf(SyntaxError)(error);
  }
}

/** Converts a part's chunks to ranges of at most {@linkcode MAX_RANGE_BLOCKS}. */
export function forksOf({ chunks }: HotPart): HotFork[] {
  const forks: HotFork[] = [];
  for (const [tablespace, filenode, forkNumber, number, mask] of chunks) {
    const fork = FORKS[forkNumber] ?? "main";
    let current = forks.at(-1);
    if (current?.tablespace !== tablespace || current.filenode !== filenode || current.fork !== fork) {
      current = { tablespace, filenode, fork, ranges: [] };
      forks.push(current);
    }
    const bits = BigInt.asUintN(CHUNK_BLOCKS, BigInt(mask)).toString(2).padStart(CHUNK_BLOCKS, "0");
    for (const { 0: run, index } of bits.matchAll(/1+/g)) {
      appendRange(current.ranges, { first: number * CHUNK_BLOCKS + index, count: run.length });
    }
  }
  return forks;
}

function appendRange(ranges: BlockRange[], range: BlockRange): void {
  const last = ranges.at(-1);
  const canMerge = last && last.first + last.count === range.first && last.count + range.count <= MAX_RANGE_BLOCKS;
  if (canMerge) ranges[ranges.length - 1] = { first: last.first, count: last.count + range.count };
  else ranges.push(range);
}

export function countBlocks(ranges: readonly BlockRange[]): number {
  return ranges.reduce((sum, { count }) => sum + count, 0);
}

/** Drops what lies beyond the end of a fork, which may have been truncated since the scan. */
export function clipRanges(ranges: readonly BlockRange[], forkBlocks: number): BlockRange[] {
  return ranges
    .filter(({ first }) => first < forkBlocks)
    .map(({ first, count }) => ({ first, count: Math.min(count, forkBlocks - first) }));
}

/** Selects every `stride`th block of the ranges. The count continues from `position` earlier blocks. */
export function sampleRanges(ranges: BlockRange[], stride: number, position: number): BlockRange[] {
  if (stride === 1) return ranges;
  const sample: BlockRange[] = [];
  let offset = stride - 1 - position % stride;
  for (const { first, count } of ranges) {
    for (; offset < count; offset += stride) sample.push({ first: first + offset, count: 1 });
    offset -= count;
  }
  return sample;
}

/** What a standby has seen so far in one pass over the hot set, in blocks. */
export interface PassCounts {
  /** The size of the hot set, without the blocks that turned out not to exist on the standby. */
  readonly hot: number;
  /** The size of the standby's `shared_buffers`. */
  readonly buffers: number;
  /** Those that were already in shared buffers. */
  readonly found: number;
  readonly loaded: number;
}

/** How many blocks a pass visits at most. */
export function blocksToVisit({ hot, buffers }: PassCounts): number {
  const spare = Math.max(SPARE_BUFFERS.min, Math.ceil(SPARE_BUFFERS.share * buffers));
  return Math.min(hot, Math.max(0, buffers - spare));
}

/** Whether a pass has loaded so much that the new blocks may have evicted each other. Only another pass can tell. */
export function hasLoadedMuch(counts: PassCounts): boolean {
  return counts.loaded > TURNOVER_SHARE * blocksToVisit(counts);
}

/** Whether a sample has missed more than the usual turnover explains. */
export function hasMoved(counts: PassCounts): boolean {
  return counts.loaded > MOVED_SHARE * blocksToVisit(counts);
}

/** How long a standby starts no new pass after one that took `busyMs`, given a sample of the current list, if any. */
export function restAfterPassMs(busyMs: number, sample: PassCounts | null): number {
  const factor = sample !== null && hasMoved(sample) ? PASS_REST.factorIfMoved : PASS_REST.factor;
  return Math.min(PASS_REST.maxMs, factor * busyMs);
}

/** The share of the hot set that a complete pass has proven to be in memory. What it had to load does not count. */
export function provenShare({ hot, found }: PassCounts): number {
  return hot <= 0 ? 1 : Math.min(1, found / hot);
}

/** The share that a pass has visited so far. The rest may be missing, since replay keeps mainly the first, hottest blocks. */
export function visitedShare(counts: PassCounts): number {
  return provenShare({ ...counts, found: counts.found + counts.loaded });
}
