/**
 * The INI syntax of configuration files. The parser keeps line numbers and continues after an error, so that all
 * mistakes are reported at once.
 *
 * @module
 */

/** One `key = value` line. */
export interface IniEntry {
  /** The entry's section; empty before the first section header. */
  readonly section: string;
  readonly key: string;
  /** The value, without a trailing comment and enclosing quotes. */
  readonly value: string;
  /** Counted from 1. */
  readonly line: number;
}

/** A line that could not be read. */
interface IniError {
  /** Counted from 1. */
  readonly line: number;
  /** The error, with the correct syntax. */
  readonly message: string;
}

/** A quote inside a word (`it's`) is an ordinary character. */
function opensQuote(text: string, position: number): boolean {
  const character = text[position];
  if (character !== '"' && character !== "'") return false;
  return position === 0 || !/[\p{L}\p{N}_]/u.test(text[position - 1] ?? "");
}

/** Returns where the quote that opens at `start` closes, or -1. */
function closingQuote(text: string, start: number): number {
  const quote = text[start];
  for (let position = start + 1; position < text.length; position++) {
    const isBackslashEscape = quote === '"' && text[position] === "\\";
    const isDoubledQuote = quote === "'" && text.startsWith("''", position);
    if (isBackslashEscape || isDoubledQuote) position++;
    else if (text[position] === quote) return position;
  }
  return -1;
}

/** Removes the quotes around a whole value, and resolves its escapes. Returns any other value unchanged. */
function unquote(text: string): string {
  if (!opensQuote(text, 0) || closingQuote(text, 0) !== text.length - 1) return text;
  const inner = text.slice(1, -1);
  if (text.startsWith("'")) return inner.replaceAll("''", "'");

  // Remove the escaped backslashes first, so that the second of a pair is not taken for the start of an escape.
  const hasUnknownEscape = /\\(?![\\"])/.test(inner.replaceAll("\\\\", ""));
  if (hasUnknownEscape) {
    throw new SyntaxError(
      'Only \\" and \\\\ are valid escapes inside double quotes; write \\\\ for a backslash, or use single quotes',
    );
  }
  return inner.replaceAll(/\\([\\"])/g, "$1");
}

/** Reads what follows the `=`, without its comment. Throws if the quotes are wrong. */
function readValue(written: string): string {
  const text = written.trimStart();
  let position = 0;
  for (; position < text.length; position++) {
    const character = text.charAt(position);
    const startsWord = position === 0 || " \t".includes(text.charAt(position - 1));
    const startsComment = startsWord && ";#".includes(character);
    if (startsComment) break;
    if (!opensQuote(text, position)) continue;
    // Skip the quoted text, in which `;` and `#` are ordinary characters.
    position = closingQuote(text, position);
    if (position < 0) throw new SyntaxError(`Missing closing quote ${character}`);
  }
  return unquote(text.slice(0, position).trim());
}

function readSection(line: string): string {
  const [, name] = /^\[\s*([A-Za-z0-9_.-]+)\s*\]\s*(?:[;#].*)?$/.exec(line) ?? [];
  if (name) return name;
  throw new SyntaxError("Invalid section header; expected [name] on its own line");
}

function readPair(line: string): { key: string; value: string } {
  const equals = line.indexOf("=");
  if (equals < 0) throw new SyntaxError("Syntax error; expected [section], key = value or a comment");
  const key = line.slice(0, equals).trim();
  if (!/^[^\s"';#[\]]+$/.test(key)) {
    throw new SyntaxError("Invalid key; a key must be one word without quotes, brackets, ; or #");
  }
  return { key, value: readValue(line.slice(equals + 1)) };
}

/**
 * Reads an INI file: sections, `key = value` lines, comments.
 *
 * - `;` and `#` begin a comment at the start of a line or after a space, but not between quotes.
 * - A quote opens at the start of a value, or when no letter or digit precedes it.
 * - Quotes around a whole value are taken off. Between double quotes `\"` and `\\` stand for `"` and
 *   `\`, any other backslash is an error; between single quotes `''` stands for `'` and nothing else
 *   is special. Quotes around a part of a value stay as they are.
 * - Sections with the same name are merged. A duplicate key is an error, and the first value wins.
 */
export function parseIni(
  text: string,
): { readonly entries: readonly IniEntry[]; readonly errors: readonly IniError[] } {
  const entries = new Map<string, IniEntry>();
  const errors: IniError[] = [];
  let section = "";

  for (const [index, rawLine] of text.split("\n").entries()) {
    // Trimming also removes a byte order mark and carriage returns.
    const trimmed = rawLine.trim();
    const line = index + 1;
    try {
      if (trimmed === "" || /^[;#]/.test(trimmed)) continue;
      if (trimmed.startsWith("[")) {
        section = readSection(trimmed);
        continue;
      }
      const { key, value } = readPair(trimmed);
      const entryId = `${section} ${key}`;
      const earlier = entries.get(entryId);
      if (earlier) {
        const label = section === "" ? key : `${key} in [${section}]`;
        throw new SyntaxError(`${label} is already set on line ${earlier.line}; remove one of them`);
      }
      entries.set(entryId, { section, key, value, line });
    } catch (error) {
      if (!(error instanceof SyntaxError)) throw error;
      errors.push({ line, message: error.message });
    }
  }
  return { entries: [...entries.values()], errors };
}

/** Writes a value so that {@linkcode parseIni} reads it back. */
export function quoteIniValue(value: string): string {
  try {
    if (readValue(value) === value) return value;
  } catch (error) {
    // A value with an unbalanced quote must be quoted too.
    if (!(error instanceof SyntaxError)) throw error;
  }
  return `"${value.replaceAll(/[\\"]/g, "\\$&")}"`;
}

/** Output that belongs below a section's header. */
export interface SectionLine {
  readonly section: string;
  readonly line: string;
}

/** Groups lines by section. Returns one block of text for each, with its `[header]`. */
export function formatSections(output: readonly SectionLine[]): string[] {
  const sections = Map.groupBy(output, ({ section }) => section);
  return [...sections].map(([section, lines]) => `[${section}]\n${lines.map(({ line }) => line).join("")}`);
}
