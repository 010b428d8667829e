import { assertEquals } from "@std/assert";
import { seededRandom } from "./random.ts";
import { SequenceMap } from "./sequence_map.ts";

interface Value {
  readonly of: number;
}

/** Returns a map in which each value records its own key. */
function mapWithKeys(...keys: number[]): SequenceMap<Value> {
  const map = new SequenceMap<Value>();
  for (const of of keys) map.set(of, { of });
  return map;
}

/** Returns the keys in iteration order, and checks that each value belongs to its key. */
function keysOf(map: SequenceMap<Value>): number[] {
  return Array.from(map, ([number, { of }]) => {
    assertEquals(of, number);
    return number;
  });
}

Deno.test("SequenceMap returns values by key, and iterates in key order", () => {
  const map = mapWithKeys(9, 7, 12, 8);
  assertEquals(keysOf(map), [7, 8, 9, 12]);
  assertEquals(map.get(12), { of: 12 });
  // 7 + 64 would share a slot with 7 in a ring of 64.
  assertEquals([0, 6, 10, 13, 7 + 64].filter((key) => map.get(key)), []);
  assertEquals([map.size, map.lowest], [4, 7]);
});

Deno.test("SequenceMap replaces the value of an existing key", () => {
  const map = mapWithKeys(7, 7);
  assertEquals([map.size, keysOf(map)], [1, [7]]);
});

Deno.test("SequenceMap advances its lowest key when that entry is deleted", () => {
  const map = mapWithKeys(7, 9);

  map.delete(8);
  map.delete(7);
  map.delete(7);
  assertEquals([map.size, map.lowest], [1, 9]);

  map.delete(9);
  assertEquals([map.size, map.lowest], [0, undefined]);
});

Deno.test("dropBelow() deletes all lower keys, and no others", () => {
  const map = mapWithKeys(7, 8, 9, 200);
  map.dropBelow(9);
  assertEquals(keysOf(map), [9, 200]);

  map.dropBelow(3);
  assertEquals(keysOf(map), [9, 200]);

  map.dropBelow(1000);
  assertEquals([keysOf(map), map.lowest], [[], undefined]);
});

Deno.test("entries may be deleted and added during an iteration", () => {
  const map = mapWithKeys(7, 8, 9);
  const seen: number[] = [];

  for (const [number] of map) {
    seen.push(number);
    map.delete(number);
    if (number === 8) map.set(200, { of: 200 });
  }

  assertEquals(seen, [7, 8, 9, 200]);
  assertEquals(map.size, 0);
});

Deno.test("SequenceMap agrees with a Map under any insertions and deletions", () => {
  for (let seed = 1; seed <= 200; seed++) {
    const source = seededRandom(seed);
    const random = (): number => source.next();
    const map = new SequenceMap<Value>();
    const model = new Map<number, Value>();
    let last = Math.floor(random() * 2 ** 40);

    for (let step = 0; step < 400; step++) {
      const near = last - Math.floor(random() * 90);
      // Append (twice as likely), overwrite, delete, or drop a prefix.
      switch (Math.floor(random() * 5)) {
        case 0:
        case 1:
          last += Math.floor(random() * 40);
          map.set(last, { of: last });
          model.set(last, { of: last });
          break;
        case 2:
          map.set(near, { of: near });
          model.set(near, { of: near });
          break;
        case 3:
          map.delete(near);
          model.delete(near);
          break;
        case 4: {
          const below = near - Math.floor(random() * 1500);
          map.dropBelow(below);
          for (const of of model.keys()) if (of < below) model.delete(of);
        }
      }
      assertEquals(map.size, model.size, `seed ${seed}, step ${step}`);
      assertEquals(map.get(near), model.get(near));
    }

    assertEquals(keysOf(map), [...model.keys()].sort((a, b) => a - b));
  }
});
