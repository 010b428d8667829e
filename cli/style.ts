import { styleText } from "node:util";

/** A terminal text style. */
export type TextStyle = Parameters<typeof styleText>[0];

/** Applies a style to text if colour is enabled. */
export type Paint = (style: TextStyle, text: string) => string;

/**
 * Creates a function that styles text, or returns it unchanged if colour is off.
 *
 * @param color Whether to colour.
 * @returns The function.
 */
export function createPaint(color: boolean): Paint {
  return (style, text) =>
    // Whether the stream is a terminal has been decided by the caller.
    color ? styleText(style, text, { validateStream: false }) : text;
}

/** Control characters, line separators and bidirectional overrides. */
const CONTROLS = /[\p{Cc}\u2028\u2029\u202a-\u202e\u2066-\u2069]/gu;

function escaped(character: string): string {
  const code = (character.codePointAt(0) ?? 0).toString(16).padStart(4, "0");
  return `\\u${code}`;
}

/**
 * Makes untrusted text safe to print on a terminal.
 *
 * @param text The text.
 * @returns The text with control characters escaped, including line feeds and tabs.
 */
export function escapeLine(text: string): string {
  return text.replaceAll(CONTROLS, escaped);
}

/**
 * Like {@linkcode escapeLine}, for multi-line text.
 *
 * @param text The text.
 * @returns The text with control characters escaped, except line feeds and tabs.
 */
export function escapeLines(text: string): string {
  return text.replaceAll(
    CONTROLS,
    (character) => /[\n\t]/.test(character) ? character : escaped(character),
  );
}

/**
 * Breaks text into lines at spaces.
 *
 * @param text The text. Its indentation is repeated on each line.
 * @param width The maximum line length.
 * @returns The lines.
 */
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
