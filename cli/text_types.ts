import {
  formatDuration,
  parsedInRange,
  parseDurationMs,
  parsedValue,
  type ValueType,
} from "../base/mod.ts";

/**
 * Any text.
 *
 * @param placeholder The placeholder in the help.
 * @returns The type.
 */
export function textType(placeholder: string): ValueType<string> {
  return {
    placeholder,
    allowed: "any text",
    parse: parsedValue,
  };
}

/** The name of a file. */
export const FILE_TYPE: ValueType<string> = {
  placeholder: "FILE",
  allowed: "the name of a file",
  offer: "files",
  parse: (text) => parsedValue(text || null),
};

/**
 * A whole number.
 *
 * @param placeholder The placeholder in the help.
 * @param min The smallest.
 * @param max The largest.
 * @returns The type.
 */
export function wholeNumberType(
  placeholder: string,
  min: number,
  max: number = Number.MAX_SAFE_INTEGER,
): ValueType<number> {
  const upTo = max === Number.MAX_SAFE_INTEGER ? " or more" : ` to ${max}`;
  return {
    placeholder,
    allowed: `a whole number, ${min}${upTo}`,
    parse: (text) =>
      parsedInRange(/^\d{1,16}$/.test(text) ? Number(text) : null, {
        min,
        max,
      }),
  };
}

/**
 * A duration, parsed to milliseconds. A number without a unit means seconds.
 *
 * @param placeholder The placeholder in the help.
 * @param minMs The shortest.
 * @param maxMs The longest.
 * @returns The type.
 */
export function secondsType(
  placeholder: string,
  minMs: number,
  maxMs: number,
): ValueType<number> {
  const [min, max] = [formatDuration(minMs), formatDuration(maxMs)];
  return {
    placeholder,
    allowed: `seconds, or a duration such as 500ms, ${min} to ${max}`,
    parse: (text) =>
      parsedInRange(parseDurationMs(text, { unit: "s" }), {
        min: minMs,
        max: maxMs,
      }),
  };
}

/**
 * One of a fixed set of words.
 *
 * @param placeholder The placeholder in the help.
 * @param words The words.
 * @returns The type.
 */
export function choiceType<const W extends string>(
  placeholder: string,
  words: readonly W[],
): ValueType<W> {
  return {
    placeholder,
    allowed: words.join(", "),
    offer: words,
    parse: (text) => parsedValue(words.find((word) => word === text)),
  };
}
