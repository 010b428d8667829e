// `SequenceMap` is a map for increasing integer keys. It stores its values in a ring buffer, at the key modulo the
// capacity.

import { assertEquals } from "@std/assert";
import { seededRandom } from "./random.ts";
import { SequenceMap } from "./sequence_map.ts";

const INITIAL_CAPACITY = 64;

/** Each value records the key that it was stored under. */
interface Value {
  readonly key: number;
}

function mapWithKeys(...keys: number[]): SequenceMap<Value> {
  const map = new SequenceMap<Value>();
  for (const key of keys) map.set(key, { key });
  return map;
}

/** Returns the keys in iteration order, and checks that each value belongs to its key. */
function keysOf(map: SequenceMap<Value>): number[] {
  return Array.from(map, ([key, value]) => {
    assertEquals(value, { key });
    return key;
  });
}

Deno.test("SequenceMap orders its entries by key", () => {
  const map = mapWithKeys(9, 7, 12, 8);

  assertEquals(keysOf(map), [7, 8, 9, 12]);
  assertEquals(map.size, 4);
  assertEquals(map.lowest, 7);
});

Deno.test("SequenceMap.get() returns the value of a key", () => {
  const map = mapWithKeys(9, 7, 12, 8);

  assertEquals(map.get(12), { key: 12 });
});

Deno.test("SequenceMap.get() returns undefined for an absent key", () => {
  const map = mapWithKeys(9, 7, 12, 8);

  for (const key of [0, 6, 10, 13]) assertEquals(map.get(key), undefined, `key ${key}`);
});

Deno.test("SequenceMap.get() does not confuse two keys that map to the same slot", () => {
  const map = mapWithKeys(7);

  assertEquals(map.get(7 + INITIAL_CAPACITY), undefined);
});

Deno.test("SequenceMap.set() adds no second entry for an existing key", () => {
  const map = mapWithKeys(7);

  map.set(7, { key: 7 });

  assertEquals(map.size, 1);
  assertEquals(keysOf(map), [7]);
});

Deno.test("SequenceMap.delete() advances the lowest key to the next entry", () => {
  const map = mapWithKeys(7, 9);

  map.delete(7);

  assertEquals(map.lowest, 9);
});

Deno.test("SequenceMap.delete() ignores an absent key", () => {
  const map = mapWithKeys(7, 9);

  map.delete(8);
  map.delete(7);
  map.delete(7);

  assertEquals(map.size, 1);
  assertEquals(map.lowest, 9);
});

Deno.test("SequenceMap.delete() leaves no lowest key after the last entry", () => {
  const map = mapWithKeys(7, 9);

  map.delete(7);
  map.delete(9);

  assertEquals(map.size, 0);
  assertEquals(map.lowest, undefined);
});

Deno.test("SequenceMap.dropBelow() deletes only the lower keys", () => {
  const map = mapWithKeys(7, 8, 9, 200);

  map.dropBelow(9);

  assertEquals(keysOf(map), [9, 200]);
});

Deno.test("SequenceMap.dropBelow() does nothing for a bound below an earlier one", () => {
  const map = mapWithKeys(7, 8, 9, 200);
  map.dropBelow(9);

  map.dropBelow(3);

  assertEquals(keysOf(map), [9, 200]);
});

Deno.test("SequenceMap.dropBelow() empties the map for a bound above all keys", () => {
  const map = mapWithKeys(9, 200);

  map.dropBelow(1000);

  assertEquals(keysOf(map), []);
  assertEquals(map.lowest, undefined);
});

Deno.test("SequenceMap may be modified during an iteration", () => {
  const map = mapWithKeys(7, 8, 9);
  const visited: number[] = [];

  for (const [key] of map) {
    visited.push(key);
    map.delete(key);
    // This key is far enough away to make the ring buffer grow.
    if (key === 8) map.set(200, { key: 200 });
  }

  assertEquals(visited, [7, 8, 9, 200]);
  assertEquals(map.size, 0);
});

/** Appends are twice as likely as the others, so that the map grows. */
const OPERATIONS = ["append", "append", "set", "delete", "dropBelow"] as const;

/** Applies the same random operations to a `SequenceMap` and a `Map`, and compares them after each. */
function compareWithMap(seed: number): void {
  const random = seededRandom(seed);
  const randomBelow = (limit: number): number => Math.floor(random.next() * limit);
  const map = new SequenceMap<Value>();
  const model = new Map<number, Value>();
  // Keys may exceed 32 bits. The distances below make the range of keys both wrap around and outgrow the ring buffer.
  let highestKey = randomBelow(2 ** 40);

  for (let step = 0; step < 400; step++) {
    const recentKey = highestKey - randomBelow(90);
    switch (OPERATIONS[randomBelow(OPERATIONS.length)]) {
      case "append":
        highestKey += randomBelow(40);
        map.set(highestKey, { key: highestKey });
        model.set(highestKey, { key: highestKey });
        break;
      case "set":
        map.set(recentKey, { key: recentKey });
        model.set(recentKey, { key: recentKey });
        break;
      case "delete":
        map.delete(recentKey);
        model.delete(recentKey);
        break;
      case "dropBelow": {
        const bound = recentKey - randomBelow(1500);
        map.dropBelow(bound);
        for (const key of model.keys()) if (key < bound) model.delete(key);
      }
    }
    assertEquals(map.size, model.size, `seed ${seed}, step ${step}`);
    assertEquals(map.get(recentKey), model.get(recentKey));
  }

  assertEquals(keysOf(map), [...model.keys()].sort((a, b) => a - b));
}

Deno.test("SequenceMap agrees with a Map under random operations", () => {
  for (let seed = 1; seed <= 200; seed++) compareWithMap(seed);
});
