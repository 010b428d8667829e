import {
  parseDurationMs,
  parsedValue,
  parseLsn,
  type ValueType,
} from "../base/mod.ts";
import type { RestoreOptions } from "../server/mod.ts";
import { parseTimestamp } from "./ctl/start_time.ts";

/** Returns the state to restore, given the present. */
export type WantedState = (now: Date) => RestoreOptions["to"];

function lastTimeOfDay(
  now: Date,
  [hours, minutes, seconds = 0]: number[],
): number {
  const onDay = (day: number): number =>
    new Date(now.getFullYear(), now.getMonth(), day, hours, minutes, seconds)
      .getTime();
  return onDay(now.getDate() - Number(onDay(now.getDate()) > now.getTime()));
}

function parseWantedState(text: string): WantedState | null {
  if (text === "latest") return () => ({ kind: "latest" });
  const lsn = parseLsn(text);
  if (lsn !== null) return () => ({ kind: "lsn", lsn });
  const atMs = parseTimestamp(text);
  if (atMs !== null) return () => ({ kind: "time", atMs });
  const agoMs = parseDurationMs(/^(.*[a-z]) ago$/.exec(text)?.[1] ?? "", {
    unit: "s",
  });
  if (agoMs !== null) {
    return (now) => ({ kind: "time", atMs: now.getTime() - agoMs });
  }
  if (/^([01]?\d|2[0-3])(:[0-5]\d){1,2}$/.test(text)) {
    return (now) => ({
      kind: "time",
      atMs: lastTimeOfDay(now, text.split(":").map(Number)),
    });
  }
  // A mistyped time would be looked for in all WAL.
  return /^$|^\d{4}-\d|^\d+:| ago$/.test(text)
    ? null
    : () => ({ kind: "name", name: text });
}

/** A state to restore. */
export const WANTED_STATE_TYPE: ValueType<WantedState> = {
  placeholder: "WHEN",
  allowed:
    'a time such as 14:05:30, "10min ago" or 2027-01-31T14:05:30Z, an LSN, the name of a backup or restore point, or latest',
  parse: (text) => parsedValue(parseWantedState(text)),
};
