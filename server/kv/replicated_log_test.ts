import { assertEquals, assertThrows } from "@std/assert";
import { randomBelow, seededRandom } from "../../base/mod.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { type LogEntry, ReplicatedLog } from "./replicated_log.ts";

const assertWording = wordingOf(import.meta.url);

/** A log that retains this many entries and bytes, by default without a practical limit. */
function logOf(retainEntries = 1e9, retainBytes = 1e9): ReplicatedLog {
  return new ReplicatedLog(retainEntries, () => retainBytes);
}

function allEntries(log: ReplicatedLog): LogEntry[] {
  return log.readRange(1, { limit: 1e9, maxBytes: 1e9 });
}

function restore(log: ReplicatedLog, pieces: Iterable<Uint8Array>): ReplicatedLog {
  const restoring = log.restore();
  for (const piece of pieces) restoring.piece(piece);
  restoring.done();
  return log;
}

Deno.test("the log and its concurrent snapshots match a reference model under random appends", () => {
  const bounds: [retainEntries: number, retainBytes: number][] = [[1, 1e9], [50, 1e9], [1e9, 0], [1e9, 300_000], [
    5000,
    1e9,
  ]];
  bounds.forEach(([retainEntries, retainBytes], seed) => {
    const random = seededRandom(seed);
    const log = logOf(retainEntries, retainBytes);
    const model: LogEntry[] = [];
    const bytesOfModel = (): number => model.reduce((sum, { data }) => sum + data.length, 0);
    function step(): void {
      const size = randomBelow(random, randomBelow(random, 200) === 0 ? 150_000 : 60);
      const data = String.fromCharCode(randomBelow(random, 256)).repeat(size);
      const position = (model.at(-1)?.position ?? 0) + 1;
      const term = Math.ceil(position / 100);
      model.push({ position, term, data });
      while (model.length > 1 && (model.length > retainEntries || bytesOfModel() > retainBytes)) model.shift();
      assertEquals(log.append(data, term), position);
      assertEquals(log.firstPosition(), model[0]?.position);
    }

    for (let round = 0; round < 4; round++) {
      const before = model.slice();
      const pieces: Uint8Array[] = [];
      const snapshot = log.snapshot();
      step();
      for (const piece of snapshot) {
        pieces.push(piece);
        for (let i = 0; i < 100; i++) step();
      }
      const copy = restore(logOf(retainEntries, retainBytes), pieces);
      assertEquals(allEntries(copy), before);
      assertEquals(copy.lastPosition(), before.at(-1)?.position ?? 0);
      for (let i = 0; i < 1000; i++) step();
      assertEquals(allEntries(log), model);
    }
  });
});

Deno.test("a restored log continues exactly like the original", () => {
  const log = logOf(700, 6000);
  for (let i = 0; i < 3000; i++) log.append(`entry ${i}`, 1);

  const copy = restore(logOf(700, 6000), log.snapshot());
  for (let i = 0; i < 1000; i++) {
    assertEquals(copy.append(`${i}`, 2), log.append(`${i}`, 2));
    assertEquals(copy.firstPosition(), log.firstPosition());
  }

  assertEquals(allEntries(copy), allEntries(log));
});

Deno.test("read() and readRange() return the retained entries, within their limits", () => {
  const log = logOf(3);
  assertEquals(log.read(1), null);
  assertEquals(log.readRange(1), []);
  assertEquals([log.firstPosition(), log.lastPosition()], [1, 0]);

  for (const word of ["one", "two", "three", "four"]) log.append(word, 7);

  assertEquals([log.firstPosition(), log.lastPosition()], [2, 4]);
  assertEquals([0, 1, 5, 1.5].map((at) => log.read(at)), [null, null, null, null]);
  assertEquals(log.read(4), { position: 4, term: 7, data: "four" });

  const positions = (entries: LogEntry[]): number[] => entries.map(({ position }) => position);
  assertEquals(positions(log.readRange(1)), [2, 3, 4]);
  assertEquals(positions(log.readRange(3, { limit: 1 })), [3]);
  assertEquals(positions(log.readRange(2, { maxBytes: 8 })), [2, 3]);
  assertEquals(positions(log.readRange(3, { maxBytes: 1 })), [3]);
  assertEquals(positions(log.readRange(5)), []);
});

Deno.test("a truncated snapshot leaves the log unchanged", async (t) => {
  const [origin, log] = [logOf(), logOf()];
  for (let i = 0; i < 5; i++) origin.append("x".repeat(40_000), 1);

  log.append("old", 1);
  await assertWording(t, assertThrows(() => restore(log, [...origin.snapshot()].slice(0, -1)), RangeError).message);
  assertEquals(allEntries(log), [{ position: 1, term: 1, data: "old" }]);
});
