/**
 * The option `--at`, which schedules a job for a time of day, after a delay, or at a timestamp.
 *
 * @module
 */
import { parseDurationMs, parseTimestamp } from "../../../base/mod.ts";
import { flagOption, valueOption } from "../../framework/options.ts";
import { valueType } from "../../framework/value_types.ts";
import { CONFIRM_OPTIONS } from "../options.ts";
import { formatUtc } from "../table.ts";

/** Resolves to Unix milliseconds, given the current time; null means now. */
type StartTime = (now: Date) => number | null;

const TIME_OF_DAY = /^([01]?\d|2[0-3]):([0-5]\d)$/;

const START_TIME_TYPE = valueType("WHEN", "a time such as 03:00, +2h or 2027-01-31T03:00+01:00", parseStartTime);

/** The options of a command that can be scheduled. */
export const SCHEDULE_OPTIONS = {
  at: valueOption(
    START_TIME_TYPE,
    `Schedule the operation for ${START_TIME_TYPE.allowed}; the local time zone is the default`,
  ),
  wait: flagOption("With --at: wait for completion, up to --timeout"),
  ...CONFIRM_OPTIONS,
};

/** The line of a confirmation that names the time, if there is one. */
export function startTimeLines(atMs: number | null): string[] {
  return atMs === null ? [] : [`The operation will start at ${formatUtc(atMs)}.`];
}

/** Returns the next or the previous moment at which the local clock shows a time such as `03:00`. */
export function timeOfDay(now: Date, text: string, occurrence: "next" | "previous"): number {
  const [hours, minutes, seconds = 0] = text.split(":").map(Number);
  const inDays = (days: number): number =>
    new Date(now.getFullYear(), now.getMonth(), now.getDate() + days, hours, minutes, seconds).getTime();

  const today = inDays(0);
  const isAhead = today > now.getTime();
  if (occurrence === "next") return isAhead ? today : inDays(1);
  return isAhead ? inDays(-1) : today;
}

/** Parses the value of `--at`; null if it is invalid. */
export function parseStartTime(text: string): StartTime | null {
  if (text === "now") return () => null;

  // A delay needs its unit, as in +2h.
  if (/^\+.*[a-z]$/.test(text)) {
    const delayMs = parseDurationMs(text.slice(1), { unit: "s" });
    return delayMs === null ? null : (now) => now.getTime() + delayMs;
  }

  if (TIME_OF_DAY.test(text)) return (now) => timeOfDay(now, text, "next");
  const atMs = parseTimestamp(text);
  return atMs === null ? null : () => atMs;
}
