// Tests the sorted map behind the key-value store. It keeps its rows in blocks of up to 512, which it splits and joins.
// A "capture" is a view of all rows at one moment.

import { assertEquals } from "@std/assert";
import { randomBelow, seededRandom } from "../../base/mod.ts";
import { SortedRecords } from "./sorted_records.ts";

interface Row {
  readonly key: string;
  readonly step: number;
}

function inOrder(model: ReadonlyMap<string, Row>): Row[] {
  return [...model.values()].sort((a, b) => a.key < b.key ? -1 : 1);
}

interface Checkpoint {
  readonly sorted: SortedRecords<Row>;
  /** The rows that `sorted` should have now, in order. */
  readonly expected: Row[];
  /** The first 0 to 3 characters of the key that was changed last. */
  readonly prefix: string;
}

/** Makes the same random changes to a `SortedRecords` and a `Map`, and pauses at a checkpoint about every 1000. */
function* changeRandomly(seed: number, keyCount: number): Generator<Checkpoint> {
  const random = seededRandom(seed);
  const sorted = new SortedRecords<Row>();
  const model = new Map<string, Row>();
  yield { sorted, expected: [], prefix: "" };

  for (let step = 0; step < 30_000; step++) {
    const key = String(randomBelow(random, keyCount));
    assertEquals(sorted.get(key), model.get(key) ?? null);

    // First it grows, then it shrinks, so that blocks are split and joined.
    const isGrowing = step < 12_000;
    const setsInTwentyChanges = isGrowing ? 16 : 1;
    if (randomBelow(random, 20) < setsInTwentyChanges) {
      sorted.set({ key, step });
      model.set(key, { key, step });
    } else {
      sorted.delete(key);
      model.delete(key);
    }
    // 997 is one more than a multiple of 4, so that the prefix takes each length from 0 to 3 in turn.
    if (step % 997 === 0) yield { sorted, expected: inOrder(model), prefix: key.slice(0, step % 4) };
  }
}

// 300 keys fit into one block of 512, and 5000 do not. The seeds are arbitrary.
const WORKLOADS = [
  { name: "one block", keyCount: 300, seeds: [1, 3] },
  { name: "many blocks", keyCount: 5000, seeds: [2, 4] },
];

for (const { name, keyCount, seeds } of WORKLOADS) {
  Deno.test(`SortedRecords with ${name} matches a sorted Map under random changes`, () => {
    for (const seed of seeds) {
      for (const { sorted, expected, prefix } of changeRandomly(seed, keyCount)) {
        const matches = expected.filter(({ key }) => key.startsWith(prefix));

        assertEquals(sorted.size, expected.length);
        assertEquals(sorted.count(prefix), matches.length);
        assertEquals([...sorted.withPrefix(prefix)], matches);
      }
    }
  });

  Deno.test(`a capture of ${name} is unaffected by later changes`, () => {
    for (const seed of seeds) {
      let previous: { capture: Iterable<Row>; expected: Row[] } | undefined;

      for (const { sorted, expected } of changeRandomly(seed, keyCount)) {
        if (previous) assertEquals([...previous.capture], previous.expected);
        previous = { capture: sorted.capture(), expected };
      }
    }
  });
}

/** Enough rows for several blocks. Their keys have the same length, so they are already in order. */
const MANY_ROWS = Array.from({ length: 2000 }, (_, step) => ({ key: String(10_000 + step), step }));

function filledThenEmptied(): SortedRecords<Row> {
  const sorted = new SortedRecords<Row>();
  for (const row of MANY_ROWS) sorted.set(row);
  for (const { key } of MANY_ROWS) sorted.delete(key);
  return sorted;
}

const EMPTY_MAPS = { "a new": () => new SortedRecords<Row>(), "an emptied": filledThenEmptied };

for (const [name, create] of Object.entries(EMPTY_MAPS)) {
  Deno.test(`${name} SortedRecords stays empty when a missing key is deleted`, () => {
    const sorted = create();

    sorted.delete("a");

    assertEquals(sorted.size, 0);
    assertEquals(sorted.count(""), 0);
    assertEquals(sorted.get("a"), null);
    assertEquals([...sorted.withPrefix("")], []);
  });

  Deno.test(`${name} SortedRecords can be filled`, () => {
    const sorted = create();

    for (const row of MANY_ROWS) sorted.set(row);

    assertEquals([...sorted.capture()], MANY_ROWS);
  });
}

Deno.test("count() finds exactly the keys with a prefix, even if it ends with the highest byte", () => {
  const sorted = new SortedRecords<Row>();
  for (const key of ["a", "a\xff", "a\xff\xff", "b", "\xff"]) sorted.set({ key, step: 0 });

  assertEquals(sorted.count("a"), 3);
  assertEquals(sorted.count("a\xff"), 2);
  assertEquals(sorted.count("\xff"), 1);
  assertEquals(sorted.count("c"), 0);
});
