import { formatDuration, parseDurationMs } from "../base/mod.ts";

/** The shell completions for a value. */
export type ValueCompletion = "nothing" | "files" | readonly string[];

/** How the text of an option or argument becomes a value. */
export interface TextType<T> {
  /** The value's placeholder in the help, such as `FILE`. */
  readonly placeholder: string;
  /** The description of valid values, for error messages. */
  readonly allowed: string;
  readonly offer: ValueCompletion;
  /** Returns null for a text that is not allowed. */
  readonly parse: (text: string) => T | null;
}

/**
 * Any text.
 *
 * @param placeholder The placeholder in the help.
 * @returns The type.
 */
export function textType(placeholder: string): TextType<string> {
  return {
    placeholder,
    allowed: "any text",
    offer: "nothing",
    parse: (text) => text,
  };
}

/** The name of a file. */
export const FILE_TYPE: TextType<string> = {
  placeholder: "FILE",
  allowed: "the name of a file",
  offer: "files",
  parse: (text) => text === "" ? null : text,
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
): TextType<number> {
  const upTo = max === Number.MAX_SAFE_INTEGER ? " or more" : ` to ${max}`;
  return {
    placeholder,
    allowed: `a whole number, ${min}${upTo}`,
    offer: "nothing",
    parse: (text) => {
      if (!/^\d{1,16}$/.test(text)) return null;
      const value = Number(text);
      return value >= min && value <= max ? value : null;
    },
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
): TextType<number> {
  const [min, max] = [formatDuration(minMs), formatDuration(maxMs)];
  return {
    placeholder,
    allowed: `seconds, or a duration such as 500ms, ${min} to ${max}`,
    offer: "nothing",
    parse: (text) => {
      const value = parseDurationMs(text, { unit: "s" });
      return value !== null && value >= minMs && value <= maxMs ? value : null;
    },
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
): TextType<W> {
  return {
    placeholder,
    allowed: words.join(", "),
    offer: words,
    parse: (text) => words.find((word) => word === text) ?? null,
  };
}
