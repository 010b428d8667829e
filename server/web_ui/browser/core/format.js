/**
 * Formats sizes, times, counts and names for display.
 *
 * @module
 */
import { nodeNowMs, state } from "./state.js";

const SIZE_UNITS = ["B", "kB", "MB", "GB", "TB"];
const SECOND = { unitMs: 1000, unit: "s" };
/** Largest first. */
const TIME_UNITS = [
  { unitMs: 86_400_000, unit: "days" },
  { unitMs: 3_600_000, unit: "h" },
  { unitMs: 60_000, unit: "min" },
];
const COUNT = new Intl.NumberFormat("en");
const TIME = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const DAY = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" });

/**
 * Formats a size in powers of 1024, as PostgreSQL does: "1.5 MB".
 *
 * @param {number} bytes
 */
export function sizeText(bytes) {
  const power = Math.floor(Math.log2(Math.max(1, bytes)) / 10);
  const step = Math.min(power, SIZE_UNITS.length - 1);
  const amount = bytes / 1024 ** step;
  const digits = step === 0 || amount >= 100 ? 0 : 1;
  return `${amount.toFixed(digits)} ${SIZE_UNITS[step]}`;
}

/**
 * Formats an age in the largest unit that fits at least twice: "90 s", "3 h".
 *
 * @param {number} ms
 */
export function ageText(ms) {
  const { unitMs, unit } = TIME_UNITS.find((candidate) => ms >= 2 * candidate.unitMs) ?? SECOND;
  return `${Math.max(0, Math.floor(ms / unitMs))} ${unit}`;
}

/**
 * Formats a measured duration: "0.4 ms", "1.2 s". A negative one, which clock skew can cause, is shown as 0.
 *
 * @param {number} ms
 */
export function durationText(ms) {
  if (ms >= 60_000) return ageText(ms);
  if (ms >= 1000) return `${(ms / 1000).toFixed(1)} s`;
  const digits = ms < 10 && !Number.isInteger(ms) ? 1 : 0;
  return `${Math.max(0, ms).toFixed(digits)} ms`;
}

/**
 * Formats a time in the browser's time zone, with the date unless it is today.
 *
 * @param {number} atMs
 */
export function timeText(atMs) {
  const day = DAY.format(atMs);
  const time = TIME.format(atMs);
  return day === DAY.format(nodeNowMs()) ? time : `${day}, ${time}`;
}

/**
 * Formats a time of day without seconds: "14:05".
 *
 * @param {number} atMs
 */
export function clockText(atMs) {
  return TIME.format(atMs).slice(0, "HH:MM".length);
}

/**
 * Formats a count, with a regular plural if a noun is given: "1,200 sessions".
 *
 * @param {number} count
 * @param {string} [noun] In the singular.
 */
export function countText(count, noun) {
  if (!noun) return COUNT.format(count);
  return `${COUNT.format(count)} ${noun}${count === 1 ? "" : "s"}`;
}

/**
 * Adds the final period that the server's messages lack.
 *
 * @param {string} text
 */
export function asSentence(text) {
  return /[.:]$|^$/.test(text) ? text : `${text}.`;
}

/**
 * Returns a member's name, or "node 3" for an unknown one, such as a removed member.
 *
 * @param {number} id
 */
export function nodeName(id) {
  return byId(state.overview?.cluster.members, id)?.name ?? `node ${id}`;
}

/**
 * Quotes an argument for a POSIX shell, if necessary.
 *
 * @param {string} text
 */
export function shellQuote(text) {
  return /^[\w./:=+-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

/** @param {unknown} error */
export function errorText(error) {
  return error instanceof Error ? error.message : `${error}`;
}

/**
 * Finds an item by its ID. Returns undefined if the list or the ID is absent.
 *
 * @template {{ id: number }} T
 * @param {readonly T[] | undefined} items
 * @param {number | null | undefined} id
 */
export function byId(items, id) {
  return items?.find((item) => item.id === id);
}
