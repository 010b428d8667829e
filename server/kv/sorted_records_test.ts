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

Deno.test("SortedRecords matches a sorted map under random changes, and a capture stays unchanged", () => {
  for (let seed = 1; seed <= 4; seed++) {
    const random = seededRandom(seed);
    const range = seed % 2 === 0 ? 5000 : 300;
    const sorted = new SortedRecords<Row>();
    const model = new Map<string, Row>();
    let earlier = { captured: sorted.capture(), rows: inOrder(model) };

    for (let step = 0; step < 30_000; step++) {
      const key = String(randomBelow(random, range));
      assertEquals(sorted.get(key), model.get(key) ?? null);
      // First it grows, then it shrinks, so that blocks are split and joined.
      if (randomBelow(random, 20) < (step < 12_000 ? 16 : 1)) {
        sorted.set({ key, step });
        model.set(key, { key, step });
      } else {
        sorted.delete(key);
        model.delete(key);
      }
      if (step % 997 !== 0) continue;
      const rows = inOrder(model);
      const prefix = key.slice(0, step % 4);
      const inside = rows.filter((row) => row.key.startsWith(prefix));
      assertEquals([sorted.size, sorted.count(prefix)], [model.size, inside.length]);
      assertEquals([...sorted.withPrefix(prefix)], inside);
      assertEquals([...earlier.captured], earlier.rows);
      earlier = { captured: sorted.capture(), rows };
    }
  }
});

Deno.test("SortedRecords works when it is empty, and after it was emptied", () => {
  const sorted = new SortedRecords<Row>();
  const rows = Array.from({ length: 2000 }, (_, step) => ({ key: String(10_000 + step), step }));

  for (let round = 0; round < 2; round++) {
    sorted.delete("a");
    assertEquals([sorted.size, sorted.count(""), sorted.get("a"), [...sorted.withPrefix("")]], [0, 0, null, []]);

    for (const row of rows) sorted.set(row);

    assertEquals([...sorted.capture()], rows);

    for (const { key } of rows) sorted.delete(key);
  }
});

Deno.test("a prefix that ends with the highest byte covers exactly the keys that begin so", () => {
  const sorted = new SortedRecords<Row>();
  for (const key of ["a", "a\xff", "a\xff\xff", "b", "\xff"]) sorted.set({ key, step: 0 });

  assertEquals(["a", "a\xff", "\xff", "c"].map((prefix) => sorted.count(prefix)), [3, 2, 1, 0]);
});
