import { assertEquals } from "@std/assert";
import { formatWalHistory, parseWalHistory, sharedWalEnd, timelineEndLsn, timelineOfSegment } from "./history.ts";

const HISTORY = [{ timeline: 1, beginLsn: 0 }, { timeline: 2, beginLsn: 0x180 }, { timeline: 12, beginLsn: 0x300 }];

Deno.test("a history file is read as PostgreSQL writes it, and written back", () => {
  assertEquals(parseWalHistory(12, "1\t0/180\tno target\n\n# 7 0/1\n2\t0/00000300\tat 3 0/9\n"), HISTORY);
  assertEquals(parseWalHistory(12, formatWalHistory(HISTORY)), HISTORY);
  assertEquals(parseWalHistory(1, ""), HISTORY.slice(0, 1));
});

Deno.test("a timeline ends at the next fork, whose segment has the new name", () => {
  assertEquals([1, 2, 3, 12].map((one) => timelineEndLsn(HISTORY, one)), [0x180, 0x300, 0, Infinity]);
  assertEquals([0, 1, 2, 3].map((one) => timelineOfSegment(HISTORY, one, 0x100)), [1, 2, 2, 12]);
});

Deno.test("sharedWalEnd() is where two histories part", () => {
  const cases: [number, string, number][] = [
    [12, "1 0/180\n2 0/300", Infinity],
    [2, "1 0/180", 0x300],
    [13, "1 0/180\n2 0/200", 0x200],
    [13, "1 0/400", 0x180],
    [13, "", 0],
  ];
  for (const [timeline, text, want] of cases) {
    const other = parseWalHistory(timeline, text);
    assertEquals(sharedWalEnd(HISTORY, other), want, text);
    assertEquals(sharedWalEnd(other, HISTORY), want, text);
  }
});
