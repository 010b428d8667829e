import { explainReadPermission, messageOf } from "../../../base/mod.ts";
import type { ConfigLayer } from "./origin.ts";

/** A configuration is about a page long. A larger file was named by mistake. */
const MAX_FILE_LENGTH = 1024 * 1024;

const EMPTY_LAYER: ConfigLayer = { assignments: [], errors: [], warnings: [] };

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

/** A parsed file: the valid entries and all errors. */
interface IniFile {
  /** In file order. Sections with the same name count as one. */
  readonly entries: readonly IniEntry[];
  readonly errors: readonly IniError[];
}

type ParseResult<T> = { readonly ok: true; readonly value: T } | {
  readonly ok: false;
  readonly message: string;
};

function isSpace(character: string | undefined): boolean {
  return character === " " || character === "\t";
}

/** A quote inside a word (`it's`) is an ordinary character. */
function opensQuote(text: string, at: number): boolean {
  const character = text[at];
  if (character !== '"' && character !== "'") return false;
  return at === 0 || !/[\p{L}\p{N}_]/u.test(text[at - 1] ?? "");
}

/** Returns where the quote that opens at `start` closes, or -1. */
function closingQuote(text: string, start: number): number {
  const quote = text[start];
  for (let at = start + 1; at < text.length; at++) {
    if (quote === '"' && text[at] === "\\") at++;
    else if (text[at] === quote && quote === "'" && text[at + 1] === quote) {
      at++;
    } else if (text[at] === quote) return at;
  }
  return -1;
}

function unescapeDouble(inner: string): ParseResult<string> {
  const wrong = /\\(?![\\"])/.exec(inner.replaceAll("\\\\", ""));
  if (wrong !== null) {
    return {
      ok: false,
      message:
        'Only \\" and \\\\ are escapes between double quotes; write \\\\ for a backslash, or use single quotes',
    };
  }
  return { ok: true, value: inner.replaceAll(/\\([\\"])/g, "$1") };
}

function unquote(text: string): ParseResult<string> {
  const isQuoted = opensQuote(text, 0) &&
    closingQuote(text, 0) === text.length - 1;
  if (!isQuoted) return { ok: true, value: text };
  const inner = text.slice(1, -1);
  if (text.startsWith('"')) return unescapeDouble(inner);
  return { ok: true, value: inner.replaceAll("''", "'") };
}

/** Strips the comment and trims the rest. Quotes are kept. */
function withoutComment(text: string): ParseResult<string> {
  for (let at = 0; at < text.length; at++) {
    if (opensQuote(text, at)) {
      const end = closingQuote(text, at);
      if (end < 0) {
        return { ok: false, message: `The quote ${text[at]} is never closed` };
      }
      at = end;
      continue;
    }
    const isMark = text[at] === ";" || text[at] === "#";
    if (isMark && (at === 0 || isSpace(text[at - 1]))) {
      return { ok: true, value: text.slice(0, at).trim() };
    }
  }
  return { ok: true, value: text.trim() };
}

function readSection(line: string): ParseResult<string> {
  const match = /^\[\s*([A-Za-z0-9_.-]+)\s*\]\s*(?:[;#].*)?$/.exec(line);
  if (match === null) {
    return {
      ok: false,
      message: "A section is written as [name] on a line of its own",
    };
  }
  return { ok: true, value: match[1] ?? "" };
}

function readPair(line: string): ParseResult<{ key: string; value: string }> {
  const equals = line.indexOf("=");
  if (equals < 0) {
    return {
      ok: false,
      message: "A line is a [section], a key = value or a comment",
    };
  }
  const key = line.slice(0, equals).trim();
  if (!/^[^\s"';#[\]]+$/.test(key)) {
    return {
      ok: false,
      message: "A key is one word without quotes, brackets, ; and #",
    };
  }
  const rest = withoutComment(line.slice(equals + 1).trimStart());
  if (!rest.ok) return rest;
  const value = unquote(rest.value);
  return value.ok ? { ok: true, value: { key, value: value.value } } : value;
}

/** Parses one line into `file`. Returns the current section after that line. */
function readLine(
  text: string,
  line: number,
  section: string,
  file: { entries: IniEntry[]; errors: IniError[] },
): string {
  const trimmed = text.trim();
  if (trimmed === "" || trimmed.startsWith(";") || trimmed.startsWith("#")) {
    return section;
  }
  if (trimmed.startsWith("[")) {
    const name = readSection(trimmed);
    if (name.ok) return name.value;
    file.errors.push({ line, message: name.message });
    return section;
  }
  const pair = readPair(trimmed);
  if (pair.ok) file.entries.push({ section, ...pair.value, line });
  else file.errors.push({ line, message: pair.message });
  return section;
}

function withoutRepeated(
  entries: readonly IniEntry[],
  errors: IniError[],
): IniEntry[] {
  const first = new Map<string, IniEntry>();
  for (const entry of entries) {
    const id = `${entry.section}\n${entry.key}`;
    const earlier = first.get(id);
    if (earlier === undefined) {
      first.set(id, entry);
      continue;
    }
    const place = entry.section === "" ? "" : ` in [${entry.section}]`;
    errors.push({
      line: entry.line,
      message:
        `${entry.key}${place} is already set in line ${earlier.line}; keep one of them`,
    });
  }
  return [...first.values()];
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
 *
 * @param text The file's content.
 * @returns Its entries and errors, both in the order of the file.
 *
 * @example Usage
 * ```ts
 * import { parseIni } from "./ini.ts";
 *
 * const file = parseIni('[node]\nname = "a ; b" ; a comment');
 * if (file.entries[0]?.value !== "a ; b") throw new Error("Quotes protect");
 * ```
 */
export function parseIni(text: string): IniFile {
  const file: { entries: IniEntry[]; errors: IniError[] } = {
    entries: [],
    errors: [],
  };
  const lines = text.replace(/^\uFEFF/, "").split(/\r?\n/);
  let section = "";
  for (const [index, line] of lines.entries()) {
    section = readLine(line, index + 1, section, file);
  }
  const entries = withoutRepeated(file.entries, file.errors);
  return { entries, errors: file.errors.sort((a, b) => a.line - b.line) };
}

/**
 * Writes a value so that {@linkcode parseIni} reads it back.
 *
 * @param value Text of one line.
 * @returns The value, in double quotes where it needs them.
 */
export function quoteIniValue(value: string): string {
  const read = readPair(`key = ${value}`);
  if (read.ok && read.value.value === value) return value;
  return `"${value.replaceAll(/[\\"]/g, "\\$&")}"`;
}

/** Reads a text file; null when there is none. Rejects when it cannot be read. */
export type ConfigFileReader = (path: string) => Promise<string | null>;

function failed(path: string, message: string): ConfigLayer {
  return {
    ...EMPTY_LAYER,
    errors: [{ origin: { kind: "file", path, line: 0 }, message }],
  };
}

function parseLayer(path: string, text: string): ConfigLayer {
  const file = parseIni(text);
  return {
    assignments: file.entries.map(({ section, key, value, line }) => ({
      name: section === "" ? key : `${section}.${key}`,
      key,
      text: value,
      origin: { kind: "file", path, line },
    })),
    errors: file.errors.map(({ line, message }) => ({
      origin: { kind: "file", path, line },
      message,
    })),
    warnings: [],
  };
}

/** Options of {@linkcode readFileLayer}. */
interface FileLayerOptions {
  /** The file named by the user, or null. */
  readonly path: string | null;
  /** The file to use, if it exists, when `path` is null. */
  readonly defaultPath: string;
  readonly readFile: ConfigFileReader;
}

/**
 * Reads the configuration file.
 *
 * @param options Which file, and how to read it.
 * @returns The file's settings; none if no file was named and the default file is missing.
 */
export async function readFileLayer(
  options: FileLayerOptions,
): Promise<ConfigLayer> {
  const path = options.path ?? options.defaultPath;
  let text: string | null;
  try {
    text = await options.readFile(path);
  } catch (error) {
    const why = error instanceof Deno.errors.PermissionDenied
      ? explainReadPermission(path)
      : messageOf(error);
    return failed(path, `The configuration cannot be read: ${why}`);
  }
  if (text === null) {
    return options.path === null
      ? EMPTY_LAYER
      : failed(path, "There is no such file");
  }
  if (text.length > MAX_FILE_LENGTH) {
    return failed(path, "The file is over 1 MB, too large for a configuration");
  }
  return parseLayer(path, text);
}
