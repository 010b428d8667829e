import { formatLsn, type Lsn, parseLsn, present } from "../../base/mod.ts";

/** The timelines that lead to one, oldest first, with the position at which each begins. */
export type WalHistory = readonly {
  readonly timeline: number;
  readonly beginLsn: Lsn;
}[];

/** Parses PostgreSQL's history file of a timeline. */
export function parseWalHistory(timeline: number, text: string): WalHistory {
  const lines = [...text.matchAll(/^\s*(\d+)\s+(\w+\/\w+)/gm)];
  return [...lines.map(([, number]) => Number(number)), timeline].map((
    one,
    at,
  ) => ({
    timeline: one,
    beginLsn: parseLsn(lines[at - 1]?.[2] ?? "") ?? 0,
  }));
}

/** Writes a history file. */
export function formatWalHistory(history: WalHistory): string {
  return history.slice(1).map(({ beginLsn }, at) =>
    `${history[at]?.timeline}\t${formatLsn(beginLsn)}\tpgraft\n`
  ).join("");
}

/** The newest timeline of a history. */
export function headOfHistory(history: WalHistory): WalHistory[number] {
  return present(history.at(-1), "a timeline");
}

/** Where a history leaves a timeline: infinity for its newest, and 0 for one that it does not contain. */
export function timelineEndLsn(history: WalHistory, timeline: number): Lsn {
  const at = history.findLastIndex((one) => one.timeline === timeline);
  return at < 0 ? 0 : history[at + 1]?.beginLsn ?? Infinity;
}

/** The timeline in the name of a segment's file: that of its last byte. The file also has the bytes before a fork. */
export function timelineOfSegment(
  history: WalHistory,
  segment: number,
  segmentBytes: number,
): number {
  return present(
    history.findLast(({ beginLsn }) => beginLsn < (segment + 1) * segmentBytes),
    "a timeline",
  ).timeline;
}

/** Up to where two histories have the same WAL. */
export function sharedWalEnd(one: WalHistory, other: WalHistory): Lsn {
  const common =
    one.findLast(({ timeline }) => timelineEndLsn(other, timeline) > 0)
      ?.timeline ?? 0;
  return Math.min(timelineEndLsn(one, common), timelineEndLsn(other, common));
}
