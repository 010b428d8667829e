/**
 * Tests the hot set: the list of blocks in the primary's shared buffers that a standby loads to warm its cache. It is
 * sent in parts, which consist of chunks. A chunk is `[tablespace, filenode, fork, chunk number, bitmap]` and covers 64
 * blocks. The bitmap is a signed 64-bit integer, with the first block in the highest bit.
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
  provenShare,
  restAfterPassMs,
  sampleRanges,
  visitedShare,
} from "./hot_set.ts";
import { restMs } from "./loader.ts";

function partOf(...chunks: unknown[]): string {
  return JSON.stringify({ database: 5, chunks });
}

Deno.test("forksOf() merges chunks into ranges of at most 256 blocks, and never across forks", () => {
  const full = (number: number): unknown[] => [1663, 7, 0, number, "-1"];
  // The result is written as "filenode fork first+count …".
  const cases: [string, unknown[], string][] = [
    ["the first and the last block", [[1663, 7, 0, 1, String(1n - 2n ** 63n)]], "7 main 64+1 127+1"],
    ["a run across two chunks", [[1663, 7, 0, 0, "3"], full(1)], "7 main 62+66"],
    ["a gap between chunks", [full(0), full(2)], "7 main 0+64 128+64"],
    ["a long run", [0, 1, 2, 3, 4].map(full), "7 main 0+256 256+64"],
    ["two forks", [full(0), [1663, 7, 2, 1, "-1"]], "7 main 0+64, 7 vm 64+64"],
    ["two relations", [full(0), [1663, 8, 0, 1, "-1"]], "7 main 0+64, 8 main 64+64"],
    ["the last possible block", [[1663, 7, 0, 2 ** 26 - 1, "1"]], `7 main ${2 ** 32 - 1}+1`],
  ];

  for (const [name, chunks, expected] of cases) {
    const forks = forksOf(parsePart(partOf(...chunks))).map(({ filenode, fork, ranges }) =>
      [filenode, fork, ...ranges.map(({ first, count }) => `${first}+${count}`)].join(" ")
    );
    assertEquals(forks.join(", "), expected, name);
  }
});

Deno.test("parsePart() rejects a malformed part", () => {
  const parts = [
    null,
    "{",
    "[]",
    '{"database":"5; drop table t","chunks":[]}',
    partOf([1663, "7", 0, 0, "1"]),
    partOf([1663, 7.5, 0, 0, "1"]),
    partOf([1663, 7, 4, 0, "1"]),
    partOf([1663, 7, 0, -1, "1"]),
    partOf([1663, 7, 0, 2 ** 26, "1"]),
    partOf([1663, 7, 0, 0, "0x1"]),
    partOf([1663, 7, 0, 0]),
    partOf(...Array.from({ length: MAX_PART_CHUNKS + 1 }, () => [1663, 7, 0, 0, "1"])),
  ];

  for (const part of parts) assertThrows(() => parsePart(part), Error, "", String(part));
});

Deno.test("fetchHotSet() rejects the whole list if it is stale, too long or partly malformed", async () => {
  const valid = partOf([1663, 7, 0, 0, "1"]);
  const fetchAll = (blocks: number, parts: (string | null)[]): Promise<unknown> =>
    fetchHotSet({ blocks, parts: parts.length }, (index) => Promise.resolve(parts[index] ?? null));

  assertEquals(await fetchAll(2, [valid, valid]), { blocks: 2, parts: [valid, valid] });
  await assertRejects(() => fetchAll(2, [valid, null]), Error, "replaced");
  await assertRejects(() => fetchAll(2, [valid, "{"]), Error, "malformed");
  await assertRejects(() => fetchAll(-1, [valid]), Error, "malformed");
  await assertRejects(() => fetchAll(2, new Array(MAX_PARTS + 1).fill(valid)), Error, "malformed");
});

Deno.test("clipRanges() cuts ranges at the end of their fork", () => {
  const ranges = [{ first: 0, count: 4 }, { first: 8, count: 4 }, { first: 20, count: 1 }];
  assertEquals(clipRanges(ranges, 10), [{ first: 0, count: 4 }, { first: 8, count: 2 }]);
  assertEquals(clipRanges(ranges, 0), []);
});

Deno.test("sampleRanges() takes evenly spaced blocks, counting across ranges and forks", () => {
  const ranges = [{ first: 0, count: 4 }, { first: 10, count: 1 }, { first: 20, count: 4 }];
  const cases: [stride: number, position: number, blocks: number[]][] = [
    [3, 0, [2, 20, 23]],
    [3, 1, [1, 10, 22]],
    [3, 5, [0, 3, 21]],
    [10, 0, []],
    [10, 1, [23]],
  ];

  for (const [stride, position, blocks] of cases) {
    assertEquals(sampleRanges(ranges, stride, position), blocks.map((first) => ({ first, count: 1 })));
  }
});

Deno.test("provenShare() counts only blocks that were already cached, and visitedShare() also those just loaded", () => {
  const cases: [string, buffers: number, found: number, loaded: number, proven: number, visited: number][] = [
    ["not begun", 9000, 0, 0, 0, 0],
    ["cold, and a quarter loaded", 9000, 0, 250, 0, 0.25],
    ["warm, and a quarter visited", 9000, 250, 0, 0.25, 0.25],
    ["half warm, and half visited", 9000, 250, 250, 0.25, 0.5],
    ["with small buffers", 1474, 450, 0, 0.45, 0.45],
  ];

  for (const [name, buffers, found, loaded, proven, visited] of cases) {
    const counts = { hot: 1000, buffers, found, loaded };
    assertEquals([provenShare(counts), visitedShare(counts)], [proven, visited], name);
  }
});

Deno.test("provenShare() is 1 for an empty hot set", () => {
  assertEquals(provenShare({ hot: 0, buffers: 10, found: 0, loaded: 0 }), 1);
});

Deno.test("restAfterPassMs() shortens the pause if more than a tenth of the hot set was missing", () => {
  const restIfMissing = (loaded: number): number =>
    restAfterPassMs(10_000, { hot: 1000, buffers: 9000, found: 1000 - loaded, loaded });
  assertEquals([0, 100, 101, 1000].map(restIfMissing), [200_000, 200_000, 40_000, 40_000]);
});

Deno.test("restAfterPassMs() is at most 30 minutes", () => {
  assertEquals(restAfterPassMs(1_000_000, null), 1_800_000);
});

Deno.test("restMs() keeps to the rate limit, and pauses at least as long as the disk was busy", () => {
  // The arguments are the bytes read, the milliseconds that took, and the limit in bytes per second (0 for none).
  assertEquals(restMs(1000, 10, 10_000), 90);
  assertEquals(restMs(1000, 300, 10_000), 300);
  assertEquals(restMs(1000, 300, 0), 0);
});
