/**
 * Prepares text for a terminal: colours, escaping, quoting and wrapping.
 *
 * Names, keys and log lines come from the cluster and may contain escape sequences, so they must pass through one of
 * the escape functions before they are printed.
 *
 * @module
 */
import { styleText } from "node:util";
import { escapeCodeUnit } from "../../base/mod.ts";

/** Control characters, line separators and bidirectional overrides. */
const CONTROLS = /[\p{Cc}\u2028\u2029\u202a-\u202e\u2066-\u2069]/gu;

/** A terminal text style. */
export type TextStyle = Parameters<typeof styleText>[0];

/** Applies a style to text if colour is enabled. */
export type Paint = (style: TextStyle, text: string) => string;

/** Creates a function that styles text, or returns it unchanged if colour is off. */
export function createPaint(color: boolean): Paint {
  return (style, text) =>
    // The caller has already checked that the stream is a terminal.
    color ? styleText(style, text, { validateStream: false }) : text;
}

/** Makes untrusted text safe to print on a terminal. */
export function escapeLine(text: string): string {
  return text.replaceAll(CONTROLS, escapeCodeUnit);
}

/** Like {@linkcode escapeLine}, but keeps line feeds and tabs. */
export function escapeLines(text: string): string {
  return text.replaceAll(CONTROLS, (character) => /[\n\t]/.test(character) ? character : escapeCodeUnit(character));
}

/** Breaks one line at spaces, and repeats its indentation on each part. A word longer than `width` is not split. */
export function wrapText(text: string, width: number): string[] {
  if (text.length <= width) return [text.trimEnd()];
  const indent = /^ */.exec(text)?.[0] ?? "";
  const lines: string[] = [];
  let line = "";
  for (const word of text.trim().split(/ +/)) {
    const longer = line === "" ? indent + word : `${line} ${word}`;
    if (longer.length <= width || line === "") {
      line = longer;
      continue;
    }
    lines.push(line);
    line = indent + word;
  }
  return [...lines, line.trimEnd()];
}

/** Quotes user input so that it is safe to print on a terminal. */
export function quoteInput(text: string): string {
  // JSON escapes only the C0 controls.
  return escapeLine(JSON.stringify(text));
}

/** Joins lines for a terminal: escaped, and with a final line feed. */
export function formatLines(...lines: readonly string[]): string {
  return `${escapeLines(lines.join("\n"))}\n`;
}

/** Drops `false`, null and undefined, so that a list can have `condition && item` entries. Keeps `""` and 0. */
export function compact<T>(items: readonly (T | false | null | undefined)[]): T[] {
  return items.filter((item): item is T => item !== false && item !== null && item !== undefined);
}
