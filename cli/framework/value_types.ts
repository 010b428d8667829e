/**
 * The types of option and argument values. A type parses the text of a value, and describes the allowed values for
 * error messages and shell completions.
 *
 * @module
 */
import {
  formatDuration,
  parsedInRange,
  parseDurationMs,
  parsedValue,
  type ValueCompletion,
  type ValueType,
} from "../../base/mod.ts";

/**
 * Defines the type of a value.
 *
 * @param placeholder Stands for the value in help text, such as `FILE`.
 * @param allowed Describes the valid values in an error message.
 * @param parse Returns null or undefined for invalid text.
 * @param offer What a shell offers as completions.
 */
export function valueType<T>(
  placeholder: string,
  allowed: string,
  parse: (text: string) => T | null | undefined,
  offer: ValueCompletion = "nothing",
): ValueType<T> {
  return { placeholder, allowed, offer, parse: (text) => parsedValue(parse(text)) };
}

export function textType(placeholder: string): ValueType<string> {
  return valueType(placeholder, "any text", (text) => text);
}

/** Units for the bounds of a {@linkcode secondsType}. */
export const HOUR_MS = 3_600_000;
export const DAY_MS = 24 * HOUR_MS;

export const FILE_TYPE: ValueType<string> = valueType("FILE", "a file path", (text) => text || null, "files");
export const DIRECTORY_TYPE: ValueType<string> = { ...FILE_TYPE, placeholder: "DIRECTORY" };

/** A decimal integer without a sign, from `min` to `max` inclusive. */
export function wholeNumberType(placeholder: string, min: number, max = Number.MAX_SAFE_INTEGER): ValueType<number> {
  const range = max === Number.MAX_SAFE_INTEGER ? `${min} or more` : `${min} to ${max}`;
  return {
    placeholder,
    allowed: `a whole number, ${range}`,
    parse: (text) => parsedInRange(/^\d{1,16}$/.test(text) ? Number(text) : null, { min, max }),
  };
}

/** A duration between two bounds, in milliseconds. A number without a unit means seconds. */
export function secondsType(placeholder: string, min: number, max: number): ValueType<number> {
  return {
    placeholder,
    allowed: `seconds, or a duration such as 500ms, ${formatDuration(min)} to ${formatDuration(max)}`,
    parse: (text) => parsedInRange(parseDurationMs(text, { unit: "s" }), { min, max }),
  };
}

/** One of a fixed set of words, which shell completions offer. */
export function choiceType<const W extends string>(placeholder: string, words: readonly W[]): ValueType<W> {
  return valueType(placeholder, words.join(", "), (text) => words.find((word) => word === text), words);
}
