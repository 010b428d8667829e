import {
  parseDurationMs,
  parsedValue,
  type ValueType,
} from "../../base/mod.ts";
import { type OptionSpec, valueOption } from "../options.ts";

/** Returns a time in Unix milliseconds, given the present; null for at once. */
export type StartTime = (now: Date) => number | null;

const TIME_OF_DAY = /^([01]?\d|2[0-3]):([0-5]\d)$/;
const TIMESTAMP =
  /^(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?) ?(Z|[+-]\d\d(?::?\d\d)?)?$/;

function nextTimeOfDay(now: Date, hours: number, minutes: number): number {
  const onDay = (day: number): number =>
    new Date(now.getFullYear(), now.getMonth(), day, hours, minutes).getTime();
  const today = onDay(now.getDate());
  return today > now.getTime() ? today : onDay(now.getDate() + 1);
}

/** Parses the value of `--at`; null if it is no time. */
export function parseStartTime(text: string): StartTime | null {
  if (text === "now") return () => null;
  if (/^\+.*[a-z]$/.test(text)) {
    const delayMs = parseDurationMs(text.slice(1), { unit: "s" });
    return delayMs === null ? null : (now) => now.getTime() + delayMs;
  }
  const [, hours, minutes] = TIME_OF_DAY.exec(text) ?? [];
  if (hours) return (now) => nextTimeOfDay(now, Number(hours), Number(minutes));
  const atMs = parseTimestamp(text);
  return atMs === null ? null : () => atMs;
}

/** Parses a date with a time; null if it is none. Without a zone, this machine's applies. */
export function parseTimestamp(text: string): number | null {
  const [, day, time, zone = ""] = TIMESTAMP.exec(text) ?? [];
  const atMs = Date.parse(
    `${day}T${time}${zone.length === 3 ? `${zone}:00` : zone}`,
  );
  // Date.parse() takes 30 February for a day in March.
  return day && !Number.isNaN(atMs) &&
      new Date(day).toISOString().startsWith(day)
    ? atMs
    : null;
}

const START_TIME_TYPE: ValueType<StartTime> = {
  placeholder: "WHEN",
  allowed: "a time such as 03:00, +2h or 2027-01-31T03:00+01:00",
  parse: (text) => parsedValue(parseStartTime(text)),
};

/** `--at`. */
export const AT_OPTION: OptionSpec<StartTime | null> = valueOption(
  START_TIME_TYPE,
  {
    help:
      `Have the cluster do it later, at ${START_TIME_TYPE.allowed}; without a zone, this machine's applies`,
  },
);
