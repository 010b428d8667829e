import { assertEquals } from "@std/assert";
import { formatWalHistory, parseWalHistory, sharedWalEnd, timelineEndLsn, timelineOfSegment } from "./history.ts";

const HISTORY = [{ timeline: 1, beginLsn: 0 }, { timeline: 2, beginLsn: 0x180 }, { timeline: 12, beginLsn: 0x300 }];

Deno.test("parseWalHistory() reads PostgreSQL's history files and the output of formatWalHistory()", () => {
  assertEquals(parseWalHistory(12, "1\t0/180\tno target\n\n# 7 0/1\n2\t0/00000300\tat 3 0/9\n"), HISTORY);
  assertEquals(parseWalHistory(12, formatWalHistory(HISTORY)), HISTORY);
  assertEquals(parseWalHistory(1, ""), HISTORY.slice(0, 1));
});

Deno.test("a timeline ends at the next fork, and the segment with the fork belongs to the new timeline", () => {
  assertEquals([1, 2, 3, 12].map((number) => timelineEndLsn(HISTORY, number)), [0x180, 0x300, 0, Infinity]);
  // Segments of 0x100 bytes.
  assertEquals([0, 1, 2, 3].map((number) => timelineOfSegment(HISTORY, number, 0x100)), [1, 2, 2, 12]);
});

Deno.test("sharedWalEnd() returns the LSN at which two histories diverge", () => {
  const cases: [timeline: number, historyFile: string, expected: number][] = [
    [12, "1 0/180\n2 0/300", Infinity],
    [2, "1 0/180", 0x300],
    [13, "1 0/180\n2 0/200", 0x200],
    [13, "1 0/400", 0x180],
    [13, "", 0],
  ];

  for (const [timeline, text, expected] of cases) {
    const other = parseWalHistory(timeline, text);
    assertEquals(sharedWalEnd(HISTORY, other), expected, text);
    assertEquals(sharedWalEnd(other, HISTORY), expected, text);
  }
});
