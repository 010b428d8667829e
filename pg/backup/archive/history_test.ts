import { assertEquals } from "@std/assert";
import { formatWalHistory, parseWalHistory, sharedWalEnd, timelineEndLsn, timelineOfSegment } from "./history.ts";

const TIMELINE_1 = { timeline: 1, beginLsn: 0 };
/** The history of timeline 12. */
const HISTORY = [TIMELINE_1, { timeline: 2, beginLsn: 0x180 }, { timeline: 12, beginLsn: 0x300 }];

Deno.test("parseWalHistory() reads a history file, ignoring reasons, comments and blank lines", () => {
  const file = "1\t0/180\tno target\n\n# 7 0/1\n2\t0/00000300\tat 3 0/9\n";

  assertEquals(parseWalHistory(12, file), HISTORY);
});

Deno.test("parseWalHistory() reads the output of formatWalHistory()", () => {
  assertEquals(parseWalHistory(12, formatWalHistory(HISTORY)), HISTORY);
});

Deno.test("parseWalHistory() reads an empty file as a timeline without ancestors", () => {
  assertEquals(parseWalHistory(1, ""), [TIMELINE_1]);
});

Deno.test("timelineEndLsn() returns where the next timeline begins, or Infinity for the last", () => {
  assertEquals(timelineEndLsn(HISTORY, 1), 0x180);
  assertEquals(timelineEndLsn(HISTORY, 2), 0x300);
  assertEquals(timelineEndLsn(HISTORY, 12), Infinity);
});

Deno.test("timelineEndLsn() returns 0 for a timeline outside the history", () => {
  assertEquals(timelineEndLsn(HISTORY, 3), 0);
});

Deno.test("timelineOfSegment() assigns the segment with a fork to the new timeline", () => {
  const segmentBytes = 0x100;

  const timelines = [0, 1, 2, 3].map((segment) => timelineOfSegment(HISTORY, segment, segmentBytes));

  // The forks are in the middle of segment 1, and at the start of segment 3.
  assertEquals(timelines, [1, 2, 2, 12]);
});

/**
 * Each is compared with `HISTORY`, which leaves timeline 1 at 0/180 and timeline 2 at 0/300. A line of a history file
 * has an ancestor, and the LSN at which the history leaves it.
 */
const OTHER_HISTORIES = [
  { name: "is unlimited for the same history", timeline: 12, file: "1 0/180\n2 0/300", sharedLsn: Infinity },
  { name: "ends where a history leaves its ancestor", timeline: 2, file: "1 0/180", sharedLsn: 0x300 },
  { name: "ends at the earlier fork from a common parent", timeline: 13, file: "1 0/180\n2 0/200", sharedLsn: 0x200 },
  { name: "ends at the earlier fork from a common root", timeline: 13, file: "1 0/400", sharedLsn: 0x180 },
  { name: "is 0 for unrelated histories", timeline: 13, file: "", sharedLsn: 0 },
];

for (const { name, timeline, file, sharedLsn } of OTHER_HISTORIES) {
  Deno.test(`sharedWalEnd() ${name}`, () => {
    const other = parseWalHistory(timeline, file);

    assertEquals(sharedWalEnd(HISTORY, other), sharedLsn);
    assertEquals(sharedWalEnd(other, HISTORY), sharedLsn);
  });
}
