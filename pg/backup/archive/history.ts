/**
 * Timeline histories. Each promotion starts a new PostgreSQL timeline, and a history lists the timelines that lead to
 * one, with the LSN at which each begins. Comparing two histories shows how much WAL they share.
 *
 *     timeline 1  ------A------B
 *     timeline 5        |      +------     history: 1 from 0, 5 from B
 *     timeline 9        +-------------     history: 1 from 0, 9 from A
 *
 * Here timelines 5 and 9 share the WAL up to A, where the first of them leaves their common ancestor.
 *
 * @module
 */
import { formatLsn, type Lsn, parseLsn, present } from "../../../base/mod.ts";
import type { Bytes } from "./object_store.ts";

/** The timelines that lead to one, oldest first. */
export type WalHistory = readonly {
  readonly timeline: number;
  readonly beginLsn: Lsn;
  /** When the timeline's primary was appointed, if known. */
  readonly beganAtMs?: number;
}[];

/** A line of a history file: an ancestor, the LSN at which it ends, and the time of that if pgraft wrote the file. */
const HISTORY_LINE = /^\s*(\d+)\s+(\w+\/\w+)(?:\tpgraft (\d+))?/gm;

/** Parses a timeline's history file. Lines of another form are skipped, and an LSN that is not valid is read as 0. */
export function parseWalHistory(timeline: number, text: string): WalHistory {
  const history: WalHistory[number][] = [];
  // The first timeline begins at 0, and each later one where its parent ends.
  let start: Omit<WalHistory[number], "timeline"> = { beginLsn: 0 };
  for (const line of text.matchAll(HISTORY_LINE)) {
    const [, ancestor, endLsn = "", endedAtMs] = line;
    history.push({ timeline: Number(ancestor), ...start });
    const beginLsn = parseLsn(endLsn) ?? 0;
    start = endedAtMs ? { beginLsn, beganAtMs: Number(endedAtMs) } : { beginLsn };
  }
  return [...history, { timeline, ...start }];
}

/** Formats a history file. PostgreSQL ignores the third column, so it carries the time of the switch. */
export function formatWalHistory(history: WalHistory): string {
  return history.slice(1).map(({ beginLsn, beganAtMs }, index) => {
    const note = beganAtMs === undefined ? "pgraft" : `pgraft ${beganAtMs}`;
    const parent = present(history[index], "a parent timeline");
    return `${parent.timeline}\t${formatLsn(beginLsn)}\t${note}\n`;
  }).join("");
}

/** The bytes of a history file. */
export function encodeWalHistory(history: WalHistory): Bytes {
  return new TextEncoder().encode(formatWalHistory(history));
}

/** The history of one of a history's timelines; empty if it has no such timeline. */
export function historyUpTo(history: WalHistory, timeline: number): WalHistory {
  return history.slice(0, history.findIndex((entry) => entry.timeline === timeline) + 1);
}

/** The newest timeline of a history. */
export function headOfHistory(history: WalHistory): WalHistory[number] {
  return present(history.at(-1), "a timeline");
}

/** Where a history leaves a timeline: infinity for its newest, and 0 for one that it does not contain. */
export function timelineEndLsn(history: WalHistory, timeline: number): Lsn {
  const index = history.findLastIndex((entry) => entry.timeline === timeline);
  if (index < 0) return 0;
  const child = history[index + 1];
  return child ? child.beginLsn : Infinity;
}

/** The timeline in the name of a segment's file: that of its last byte. The file also has the bytes before a fork. */
export function timelineOfSegment(history: WalHistory, segment: number, segmentBytes: number): number {
  return present(history.findLast(({ beginLsn }) => beginLsn < (segment + 1) * segmentBytes), "a timeline").timeline;
}

/** The LSN up to which two histories have the same WAL: infinity if they are equal, and 0 if they are unrelated. */
export function sharedWalEnd(history: WalHistory, other: WalHistory): Lsn {
  const common = history.findLast(({ timeline }) => timelineEndLsn(other, timeline) > 0);
  if (!common) return 0;
  return Math.min(timelineEndLsn(history, common.timeline), timelineEndLsn(other, common.timeline));
}
