/**
 * Timeline histories. Each promotion starts a new PostgreSQL timeline, and a history lists the timelines that lead to
 * one, with the LSN at which each begins. Comparing two histories shows how much WAL they share.
 *
 * @module
 */
import { formatLsn, type Lsn, parseLsn, present } from "../../../base/mod.ts";
import type { Bytes } from "./object_store.ts";

/** The timelines that lead to one, oldest first. */
export type WalHistory = readonly {
  readonly timeline: number;
  readonly beginLsn: Lsn;
  /** When the timeline's primary was granted its epoch, if known. */
  readonly beganAtMs?: number;
}[];

/** Parses a timeline's history file. Each line names an ancestor timeline and the LSN at which it ends. */
export function parseWalHistory(timeline: number, text: string): WalHistory {
  const lines = [...text.matchAll(/^\s*(\d+)\s+(\w+\/\w+)(?:\tpgraft (\d+))?/gm)];
  const timelines = [...lines.map(([, ancestor]) => Number(ancestor)), timeline];
  return timelines.map((timeline, index) => {
    // A timeline begins where its parent, on the previous line, ends.
    const [, , lsn = "", time] = lines[index - 1] ?? [];
    const entry = { timeline, beginLsn: parseLsn(lsn) ?? 0 };
    return time ? { ...entry, beganAtMs: Number(time) } : entry;
  });
}

/** Formats a history file. PostgreSQL ignores the third column, so it carries the time of the switch. */
export function formatWalHistory(history: WalHistory): string {
  return history.slice(1).map(({ beginLsn, beganAtMs }, index) => {
    const note = beganAtMs === undefined ? "pgraft" : `pgraft ${beganAtMs}`;
    return `${history[index]?.timeline}\t${formatLsn(beginLsn)}\t${note}\n`;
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
  return index < 0 ? 0 : history[index + 1]?.beginLsn ?? Infinity;
}

/** The timeline in the name of a segment's file: that of its last byte. The file also has the bytes before a fork. */
export function timelineOfSegment(history: WalHistory, segment: number, segmentBytes: number): number {
  return present(history.findLast(({ beginLsn }) => beginLsn < (segment + 1) * segmentBytes), "a timeline").timeline;
}

/** Returns the LSN up to which two histories have the same WAL. */
export function sharedWalEnd(history: WalHistory, other: WalHistory): Lsn {
  const common = history.findLast(({ timeline }) => timelineEndLsn(other, timeline) > 0)?.timeline ?? 0;
  return Math.min(timelineEndLsn(history, common), timelineEndLsn(other, common));
}
