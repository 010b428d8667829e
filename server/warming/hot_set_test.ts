/**
 * Tests the hot set: the list of blocks in the primary's shared buffers that a standby loads to warm its cache.
 *
 * The list is sent in parts, which consist of chunks. Chunk n covers the 64 blocks from 64 * n on in one fork of a
 * relation. Its bitmap is a signed 64-bit integer, with the first block in the highest bit. A pass is one visit of the
 * whole list by a standby, which finds each block in its cache or loads it.
 *
 * @module
 */
import { assertEquals, assertRejects, assertThrows } from "@std/assert";
import {
  clipRanges,
  fetchHotSet,
  forksOf,
  MAX_PART_CHUNKS,
  MAX_PARTS,
  parsePart,
  type PassCounts,
  provenShare,
  restAfterPassMs,
  sampleRanges,
  visitedShare,
} from "./hot_set.ts";
import { restMs } from "./loader.ts";

const DEFAULT_TABLESPACE = 1663;
const FORK_NUMBERS = { main: 0, vm: 2, unknown: 4 };
/** Block numbers have 32 bits, of which the position in the chunk takes 6. */
const LAST_CHUNK = 2 ** 26 - 1;

// Bitmaps, in decimal.
const ALL_BLOCKS = "-1";
const LAST_BLOCK = "1";
const LAST_TWO_BLOCKS = "3";
const FIRST_AND_LAST_BLOCK = String(-(2n ** 63n) + 1n);

/** A chunk as it is sent. By default it is the first of relation 7's main fork, and all its blocks are hot. */
function chunk(fields: Partial<Record<"filenode" | "fork" | "number" | "bitmap", unknown>> = {}): unknown[] {
  const { filenode = 7, fork = FORK_NUMBERS.main, number = 0, bitmap = ALL_BLOCKS } = fields;
  return [DEFAULT_TABLESPACE, filenode, fork, number, bitmap];
}

function partOf(...chunks: unknown[]): string {
  return JSON.stringify({ database: 5, chunks });
}

/** Parses a part with these chunks, and returns its ranges of blocks by "filenode fork". */
function rangesOf(...chunks: unknown[]): Record<string, unknown> {
  const forks = forksOf(parsePart(partOf(...chunks)));
  return Object.fromEntries(forks.map(({ filenode, fork, ranges }) => [`${filenode} ${fork}`, ranges]));
}

Deno.test("forksOf() reads the first block from the highest bit, and the last from the lowest", () => {
  const ranges = rangesOf(chunk({ number: 1, bitmap: FIRST_AND_LAST_BLOCK }));

  assertEquals(ranges, { "7 main": [{ first: 64, count: 1 }, { first: 127, count: 1 }] });
});

Deno.test("forksOf() merges adjacent blocks of two chunks", () => {
  const ranges = rangesOf(chunk({ number: 0, bitmap: LAST_TWO_BLOCKS }), chunk({ number: 1 }));

  assertEquals(ranges, { "7 main": [{ first: 62, count: 2 + 64 }] });
});

Deno.test("forksOf() does not merge across a missing chunk", () => {
  const ranges = rangesOf(chunk({ number: 0 }), chunk({ number: 2 }));

  assertEquals(ranges, { "7 main": [{ first: 0, count: 64 }, { first: 128, count: 64 }] });
});

Deno.test("forksOf() limits a range to 256 blocks", () => {
  const fiveChunks = [0, 1, 2, 3, 4].map((number) => chunk({ number }));

  const ranges = rangesOf(...fiveChunks);

  assertEquals(ranges, { "7 main": [{ first: 0, count: 256 }, { first: 256, count: 64 }] });
});

Deno.test("forksOf() does not merge across forks", () => {
  const ranges = rangesOf(chunk({ number: 0 }), chunk({ number: 1, fork: FORK_NUMBERS.vm }));

  assertEquals(ranges, { "7 main": [{ first: 0, count: 64 }], "7 vm": [{ first: 64, count: 64 }] });
});

Deno.test("forksOf() does not merge across relations", () => {
  const ranges = rangesOf(chunk({ number: 0 }), chunk({ number: 1, filenode: 8 }));

  assertEquals(ranges, { "7 main": [{ first: 0, count: 64 }], "8 main": [{ first: 64, count: 64 }] });
});

Deno.test("forksOf() handles the highest block number", () => {
  const ranges = rangesOf(chunk({ number: LAST_CHUNK, bitmap: LAST_BLOCK }));

  assertEquals(ranges, { "7 main": [{ first: 2 ** 32 - 1, count: 1 }] });
});

const MALFORMED_PARTS = {
  "a missing part": null,
  "invalid JSON": "{",
  "an array": "[]",
  "SQL in place of the database's OID": '{"database":"5; drop table t","chunks":[]}',
  "a filenode in quotes": partOf(chunk({ filenode: "7" })),
  "a fractional filenode": partOf(chunk({ filenode: 7.5 })),
  "an unknown fork": partOf(chunk({ fork: FORK_NUMBERS.unknown })),
  "a negative chunk number": partOf(chunk({ number: -1 })),
  "a chunk beyond the highest block number": partOf(chunk({ number: LAST_CHUNK + 1 })),
  "a bitmap in hex": partOf(chunk({ bitmap: "0x1" })),
  "a chunk without its bitmap": partOf(chunk().slice(0, -1)),
  "too many chunks": partOf(...new Array(MAX_PART_CHUNKS + 1).fill(chunk())),
};

for (const [name, part] of Object.entries(MALFORMED_PARTS)) {
  Deno.test(`parsePart() rejects ${name}`, () => {
    assertThrows(() => parsePart(part), Error);
  });
}

const VALID_PART = partOf(chunk({ bitmap: LAST_BLOCK }));

/** Fetches a list from a primary that announces this many blocks, and serves these parts. */
function fetchList({ blocks, parts }: { blocks: number; parts: (string | null)[] }): Promise<unknown> {
  return fetchHotSet({ blocks, parts: parts.length }, (index) => Promise.resolve(parts[index] ?? null));
}

Deno.test("fetchHotSet() returns all parts", async () => {
  const list = { blocks: 2, parts: [VALID_PART, VALID_PART] };

  assertEquals(await fetchList(list), list);
});

Deno.test("fetchHotSet() rejects a list that the primary replaces during the fetch", async () => {
  // The primary no longer has the second part.
  await assertRejects(() => fetchList({ blocks: 2, parts: [VALID_PART, null] }), Error, "replaced");
});

Deno.test("fetchHotSet() rejects the whole list if one part is malformed", async () => {
  await assertRejects(() => fetchList({ blocks: 2, parts: [VALID_PART, "{"] }), Error, "malformed");
});

Deno.test("fetchHotSet() rejects a negative number of blocks", async () => {
  await assertRejects(() => fetchList({ blocks: -1, parts: [VALID_PART] }), Error, "malformed");
});

Deno.test("fetchHotSet() rejects too many parts", async () => {
  const parts = new Array(MAX_PARTS + 1).fill(VALID_PART);

  await assertRejects(() => fetchList({ blocks: 2, parts }), Error, "malformed");
});

const RANGES_TO_CLIP = [{ first: 0, count: 4 }, { first: 8, count: 4 }, { first: 20, count: 1 }];

Deno.test("clipRanges() cuts ranges at the end of their fork", () => {
  const forkBlocks = 10;

  assertEquals(clipRanges(RANGES_TO_CLIP, forkBlocks), [{ first: 0, count: 4 }, { first: 8, count: 2 }]);
});

Deno.test("clipRanges() leaves nothing of an empty fork", () => {
  assertEquals(clipRanges(RANGES_TO_CLIP, 0), []);
});

// `sampleRanges(ranges, stride, earlierBlocks)` goes on counting after the blocks of earlier forks.

/** The blocks 0, 1, 2, 3, 10, 20, 21, 22 and 23. */
const NINE_BLOCKS = [{ first: 0, count: 4 }, { first: 10, count: 1 }, { first: 20, count: 4 }];

function singleBlocks(...blocks: number[]): unknown {
  return blocks.map((first) => ({ first, count: 1 }));
}

Deno.test("sampleRanges() takes every nth block, counting across ranges", () => {
  const stride = 3;

  assertEquals(sampleRanges(NINE_BLOCKS, stride, 0), singleBlocks(2, 20, 23));
});

Deno.test("sampleRanges() continues the count of earlier forks", () => {
  const stride = 3;

  // After one earlier block, the second block here is the third in all. After five, the first is the sixth.
  assertEquals(sampleRanges(NINE_BLOCKS, stride, 1), singleBlocks(1, 10, 22));
  assertEquals(sampleRanges(NINE_BLOCKS, stride, 5), singleBlocks(0, 3, 21));
});

Deno.test("sampleRanges() takes nothing until the count reaches the stride", () => {
  const stride = 10;

  assertEquals(sampleRanges(NINE_BLOCKS, stride, 0), []);
  assertEquals(sampleRanges(NINE_BLOCKS, stride, 1), singleBlocks(23));
});

/** The counts of a pass over a hot set of 1,000 blocks, by default on a standby with ample shared buffers. */
function pass({ found = 0, loaded = 0, buffers = 9000 }): PassCounts {
  return { hot: 1000, buffers, found, loaded };
}

Deno.test("provenShare() counts only the blocks that were already cached", () => {
  assertEquals(provenShare(pass({ found: 0, loaded: 0 })), 0);
  assertEquals(provenShare(pass({ found: 0, loaded: 250 })), 0);
  assertEquals(provenShare(pass({ found: 250, loaded: 0 })), 0.25);
  assertEquals(provenShare(pass({ found: 250, loaded: 250 })), 0.25);
});

Deno.test("visitedShare() also counts the blocks that were just loaded", () => {
  assertEquals(visitedShare(pass({ found: 0, loaded: 0 })), 0);
  assertEquals(visitedShare(pass({ found: 0, loaded: 250 })), 0.25);
  assertEquals(visitedShare(pass({ found: 250, loaded: 0 })), 0.25);
  assertEquals(visitedShare(pass({ found: 250, loaded: 250 })), 0.5);
});

Deno.test("both shares refer to the whole hot set, even if shared buffers are small", () => {
  // A pass leaves 1,024 buffers alone, so it visits only 450 of the 1,000 blocks.
  const counts = pass({ found: 450, buffers: 1024 + 450 });

  assertEquals(provenShare(counts), 0.45);
  assertEquals(visitedShare(counts), 0.45);
});

Deno.test("provenShare() is 1 for an empty hot set", () => {
  assertEquals(provenShare({ hot: 0, buffers: 10, found: 0, loaded: 0 }), 1);
});

const PASS_MS = 10_000;

Deno.test("restAfterPassMs() is 20 times the pass if at most a tenth of the hot set was missing", () => {
  assertEquals(restAfterPassMs(PASS_MS, pass({ found: 1000, loaded: 0 })), 20 * PASS_MS);
  assertEquals(restAfterPassMs(PASS_MS, pass({ found: 900, loaded: 100 })), 20 * PASS_MS);
});

Deno.test("restAfterPassMs() is 4 times the pass if more was missing", () => {
  assertEquals(restAfterPassMs(PASS_MS, pass({ found: 899, loaded: 101 })), 4 * PASS_MS);
  assertEquals(restAfterPassMs(PASS_MS, pass({ found: 0, loaded: 1000 })), 4 * PASS_MS);
});

Deno.test("restAfterPassMs() is at most 30 minutes", () => {
  // Without counts, the factor is 20.
  assertEquals(restAfterPassMs(100 * PASS_MS, null), 30 * 60_000);
});

// `restMs()` is the pause after a read. At this rate limit, a read of this size is allotted 100 ms.
const READ_BYTES = 1000;
const BYTES_PER_SECOND = 10_000;

Deno.test("restMs() keeps a fast disk to the rate limit", () => {
  const tookMs = 10;

  assertEquals(restMs(READ_BYTES, tookMs, BYTES_PER_SECOND), 100 - tookMs);
});

Deno.test("restMs() leaves a slow disk idle for as long as it was busy", () => {
  const tookMs = 300;

  assertEquals(restMs(READ_BYTES, tookMs, BYTES_PER_SECOND), tookMs);
});

Deno.test("restMs() does not pause if the rate limit is 0, which turns it off", () => {
  const tookMs = 300;

  assertEquals(restMs(READ_BYTES, tookMs, 0), 0);
});
