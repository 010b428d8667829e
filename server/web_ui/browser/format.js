import { nodeNowMs, state } from "./state.js";

const SIZE_UNITS = ["B", "kB", "MB", "GB", "TB"];
/** @type {[number, string][]} */
const TIME_UNITS = [[86_400_000, "days"], [3_600_000, "h"], [60_000, "min"]];
const COUNT = new Intl.NumberFormat("en");
const TIME = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const DAY = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium" });

/** @param {number} bytes */
export function sizeText(bytes) {
  const power = Math.floor(Math.log2(Math.max(1, bytes)) / 10);
  const step = Math.min(power, SIZE_UNITS.length - 1);
  const amount = bytes / 1024 ** step;
  const digits = step === 0 || amount >= 100 ? 0 : 1;
  return `${amount.toFixed(digits)} ${SIZE_UNITS[step]}`;
}

/** @param {number} ms An age, to the second. */
export function ageText(ms) {
  const [unitMs, unit] = TIME_UNITS.find(([one]) => ms >= 2 * one) ?? [1000, "s"];
  return `${Math.max(0, Math.floor(ms / unitMs))} ${unit}`;
}

/** @param {number} ms A measured time. Two clocks can make it negative. */
export function spanText(ms) {
  if (ms >= 60_000) return ageText(ms);
  if (ms >= 1000) return `${(ms / 1000).toFixed(1)} s`;
  return `${Math.max(0, ms).toFixed(ms < 10 && ms % 1 !== 0 ? 1 : 0)} ms`;
}

/**
 * @param {number} atMs
 * @returns {string} In the reader's zone, with the day unless it is today.
 */
export function timeText(atMs) {
  const day = DAY.format(atMs);
  return `${day === DAY.format(nodeNowMs()) ? "" : `${day}, `}${TIME.format(atMs)}`;
}

/** @param {number} atMs */
export function clockText(atMs) {
  return TIME.format(atMs).slice(0, 5);
}

/**
 * @param {number} count
 * @param {string} [noun] In the singular.
 */
export function countText(count, noun) {
  const words = noun ? ` ${noun}${count === 1 ? "" : "s"}` : "";
  return `${COUNT.format(count)}${words}`;
}

/** @param {string} text */
export function capitalized(text) {
  return text.replace(/^(?!pgraft|\w+_)./, (letter) => letter.toUpperCase());
}

/** @param {string} text A node's messages have no final period. */
export function asSentence(text) {
  return /[.:]$|^$/.test(text) ? text : `${text}.`;
}

/** @param {number} id */
export function nodeName(id) {
  return byId(state.overview?.cluster.members, id)?.name ?? `node ${id}`;
}

/** @param {string} text A word of a command that somebody will paste into a shell. */
export function pastedWord(text) {
  return /^[\w./:=+-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

/** @param {unknown} error */
export function errorText(error) {
  return error instanceof Error ? error.message : `${error}`;
}

/**
 * @template {{ id: number }} T
 * @param {readonly T[] | undefined} items
 * @param {number | null | undefined} id
 */
export function byId(items, id) {
  return items?.find((one) => one.id === id);
}
