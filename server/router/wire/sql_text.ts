import type { RawText } from "./raw_text.ts";

/** SQL text with its comments removed and its string constants taken out. */
export interface SplitSql {
  /** In lower case, without the quotes of identifiers. A string constant stays only if it is a single name. */
  readonly code: string;
  /** The contents of the string constants, each with the offset in `code` at which it stood. */
  readonly strings: readonly { readonly at: number; readonly text: RawText }[];
  /** The offsets in the text of the semicolons between statements. */
  readonly ends: readonly number[];
  /** Whether a backslash leaves it to the session's settings where a string ends. */
  readonly isAmbiguous: boolean;
}

/** The start of a comment or of anything quoted, a semicolon, or a word, which may contain a dollar sign. */
const TOKEN =
  /--|\/\*|[eE]'|(?:[uU]&)?['"]|;|\$(?:[a-zA-Z_\x80-\xff][\w\x80-\xff]*)?\$|[a-zA-Z_\x80-\xff][\w$\x80-\xff]*/g;
const NAME = /^[\w$.\x80-\xff]{0,200}$/;

/** Lowers ASCII letters only, as PostgreSQL does. */
export function lowerAscii(text: RawText): RawText {
  return text.replaceAll(/[A-Z]+/g, (word) => word.toLowerCase());
}

function endOfComment(text: RawText, from: number): number {
  const marks = /\/\*|\*\//g;
  marks.lastIndex = from;
  for (let depth = 1; depth > 0;) {
    const mark = marks.exec(text);
    if (mark === null) return text.length;
    depth += mark[0] === "/*" ? 1 : -1;
  }
  return marks.lastIndex;
}

/** The offset of the closing quote, or the length of the text. */
function closingQuote(text: RawText, from: number, opening: string): number {
  const quote = opening.at(-1);
  for (let at = from; at < text.length; at++) {
    const isEscape = opening.length === 2 && text[at] === "\\";
    if (isEscape || text[at] === quote && text[at + 1] === quote) at += 1;
    else if (text[at] === quote) return at;
  }
  return text.length;
}

const ESCAPE =
  /\\(?:[0-7]{1,3}|x[\da-f]{1,2}|u[\da-f]{4}|U[\da-f]{8}|[^])|''/gi;
const UNICODE_ESCAPE = /\\(?:\+[\da-f]{6}|[\da-f]{4})|''/gi;
/** Between two parts of one string constant. */
const CONTINUATION = /[ \t\f]*(?:--[^\n\r]*)?[\n\r](?:\s|--[^\n\r]*[\n\r])*'/y;

/** Only what an escape gives in ASCII matters here. */
function unescape(escape: string, radix: number): string {
  if (escape === "''") return "'";
  if (escape.length === 2 && !/\d/.test(escape)) {
    return /[nrtf]/.test(escape) ? "\n" : escape.slice(1);
  }
  const digits = escape.replace(/^\\[xuU+]?/, "");
  const code = parseInt(digits, /^\\\d/.test(escape) ? radix : 16);
  return code < 128 ? String.fromCharCode(code) : "\x80";
}

/** Reads what is quoted, with its continuations on later lines. `raw` still has its escapes. */
function quotedAt(
  text: RawText,
  from: number,
  opening: string,
): { raw: RawText; end: number } {
  if (opening.startsWith("$")) {
    const at = text.indexOf(opening, from);
    return at < 0
      ? { raw: text.slice(from), end: text.length }
      : { raw: text.slice(from, at), end: at + opening.length };
  }
  let raw = "";
  for (;; from = CONTINUATION.lastIndex) {
    const end = closingQuote(text, from, opening);
    raw += text.slice(from, end);
    CONTINUATION.lastIndex = end + 1;
    if (opening.endsWith('"') || !CONTINUATION.test(text)) {
      return { raw, end: end + 1 };
    }
  }
}

function contentOf(raw: RawText, opening: string): RawText {
  if (opening.startsWith("$")) return raw;
  if (opening.includes("&")) {
    return raw.replaceAll(UNICODE_ESCAPE, (one) => unescape(one, 16));
  }
  return opening.length === 2
    ? raw.replaceAll(ESCAPE, (one) => unescape(one, 8))
    : raw.replaceAll("''", "'");
}

/** Separates code from comments and strings, as PostgreSQL's scanner does. */
export function splitSql(text: RawText): SplitSql {
  const strings: { at: number; text: RawText }[] = [];
  const ends: number[] = [];
  let [code, copied, isAmbiguous] = ["", 0, false];
  TOKEN.lastIndex = 0;
  for (let found; (found = TOKEN.exec(text)) !== null;) {
    const [token] = found;
    const from = TOKEN.lastIndex;
    if (token === ";") ends.push(found.index);
    if (!/^(?:--|\/\*|.*['"]|\$.*)$/i.test(token)) continue;
    code += text.slice(copied, found.index);
    if (token === "--" || token === "/*") {
      const line = token === "--" ? /[\n\r]|$/g : null;
      if (line) line.lastIndex = from;
      copied = line?.exec(text)?.index ?? endOfComment(text, from);
      code += " ";
    } else {
      const { raw, end } = quotedAt(text, from, token);
      const content = contentOf(raw, token);
      const name = NAME.test(content) ? content : "?";
      const isString = !token.endsWith('"');
      if (isString) strings.push({ at: code.length, text: content });
      // In some client encodings, the second byte of a character may look like a backslash.
      isAmbiguous ||= token === "'" && /\\(?:'|$)/.test(raw) ||
        /^e'$/i.test(token) && /[\x80-\xff]\\/.test(raw);
      code += isString ? `'${name}'` : ` ${name} `;
      copied = end;
    }
    TOKEN.lastIndex = copied;
  }
  code = lowerAscii(code + text.slice(copied));
  return { code, strings, ends, isAmbiguous };
}

/** Splits a query into its statements. */
export function splitStatements(text: RawText): RawText[] {
  const starts = [-1, ...splitSql(text).ends];
  return starts.map((start, at) => text.slice(start + 1, starts[at + 1]));
}
