/**
 * Finds SQL that may create backend state which PostgreSQL does not expose. It reads both the statements of clients and
 * the definitions in a database.
 *
 * @module
 */
import { rawIntegerAt, type RawText } from "../../../pg/protocol/mod.ts";

/** With more names, they count as computed. */
const MAX_SETTINGS = 1024;
/** How deeply nested strings are searched for code. */
const MAX_DEPTH = 3;
const MAX_ARGUMENT_CHARS = 1000;

const WORD = String.raw`[\w$\x80-\xff]{1,200}`;
const READ = /\bcurrent_setting\s{0,99}\(\s{0,99}'([\w$.\x80-\xff]{1,200})'/g;
const SET_CONFIG = /\bset_config(?:_by_name)?\s*\(/g;
/** The start of a dynamic SET, which breaks off before its name is complete. */
const DYNAMIC_SET = /^\s*set(?:\s+(?:session\s+)?[\w."]*)?(?:%|$)/;
const CAST = String.raw`(?:\s*::[\w\s.]+)?`;
const NAME_ARGUMENT = new RegExp(String.raw`^(?:'([\w$.\x80-\xff]*)'|\$(\d+))${CAST}$`);
const LOCAL_ARGUMENT = new RegExp(String.raw`^(?:true|'(?:t|true|on|y|yes|1)'|\$(\d+))${CAST}$`);
/** An escape may hide any word. */
const BACKSLASH = "\\".charCodeAt(0);
const DOT = ".".charCodeAt(0);
/** The hashes of one substring of each word that {@linkcode noteStatement} looks for. */
const WINDOWS = new Int32Array(1024);
const NAME = /^[\w$.\x80-\xff]{0,200}$/;
const ESCAPE = /\\(?:[0-7]{1,3}|x[\da-f]{1,2}|u[\da-f]{4}|U[\da-f]{8}|[^])|''/gi;
const UNICODE_ESCAPE = /\\(?:\+[\da-f]{6}|[\da-f]{4})|''/gi;
/** Between two parts of one string constant. */
const CONTINUATION = /[ \t\f]*(?:--[^\n\r]*)?[\n\r](?:\s|--[^\n\r]*[\n\r])*'/y;
/** The setting by which a session asks to see earlier commits on a standby. */
export const READ_AFTER_SETTING = "pgraft.read_after";
const MAX_BOUND_STATEMENTS = 64;
/** These settings change how a statement is parsed, and PostgreSQL does not report their changes to the client. */
const UNREPORTED_STYLE = /\b(?:timezone_abbreviations|array_nulls|transform_null_equals|lc_monetary)\b/;

/** A call of `set_config` that depends on a statement's parameters, which are given by their numbers. */
interface BoundSetConfig {
  /** Null if it is computed. */
  readonly name: number | null;
  /** Null if the setting outlasts the transaction. */
  readonly isLocal: number | null;
}

/** The state that some SQL may leave behind in its backend. */
export class HiddenState {
  /** The names of custom settings, in lower case. */
  readonly settings = new Set<RawText>();
  /** Whether it sets a setting for the session whose name is computed. */
  hasComputedName = false;
  /** The command or function whose effect can be neither read nor repeated; null for none. */
  command: string | null = null;
  /** Whether a procedure calls `currval` or `lastval`. */
  readsSequence = false;
  /** Whether a procedure catches errors. */
  catchesErrors = false;
  /** Whether it signals a backend whose process ID it is given. */
  cancelsByPid = false;

  // Only a session's statements set the rest.
  /** By the name of a prepared statement, its calls of `set_config` that depend on its parameters. */
  readonly bound = new Map<RawText, readonly BoundSetConfig[]>();
  /** The value that the client has given to {@linkcode READ_AFTER_SETTING}, until the router takes it. */
  readAfter: string | null = null;
  /** Whether a prepared statement may have been read in a style that the server has not reported. */
  hasHiddenStyle = false;
}

const SET = new RegExp(
  String.raw`\b(?:re)?set\s{1,99}(?:(?:session|local)\s{1,99})?(${WORD}(?:\s{0,99}\.\s{0,99}${WORD}){1,8})`,
  "g",
);

const COMMAND =
  /(?:^|[;\0]|\b(?:begin|then|else|loop))\s{0,99}(load)\s*[e']|\b(setseed|dblink_connect(?:_u)?|pg_replication_origin_session_setup|pg_backup_start|set_session_auth|set_user(?:_u)?|isn_weak)\s*\(|(?:^|[;\0]|\bbegin)\s{0,99}set\s+(?:(?:session|local)\s+)?(seed)\s*(?:=|to\b)/;
/** In text that is not split, a comment may stand anywhere, so a word is enough. */
const COMMAND_WORD =
  /\b(setseed|dblink_connect|pg_replication_origin_session_setup|pg_backup_start|set_session_auth|set_user|isn_weak)\b|(?:^|[;\0]|\*\/|\n)\s{0,99}(load)\s{0,99}(?:e?'|\$|\/\*)/;
/** A statement whose string constants are executed as code. */
const RUNS_STRINGS =
  /(?:^|[;\0])\s{0,99}do\b|\bcreate\s+(?:or\s+replace\s+)?(?:function|procedure)\b|\b(?:query_to_xml\w*|ts_stat|crosstab\w*)\s*\(/;

/** Records that a setting is named. */
export function noteSettingName(state: HiddenState, given: RawText): void {
  const name = lowerAscii(given);
  if (name === "seed") state.command = "SET seed";
  if (!name.includes(".") || state.settings.has(name)) return;
  if (state.settings.size < MAX_SETTINGS && !name.includes(",")) {
    state.settings.add(name);
    // SET shortens each part of a name, and set_config does not.
    state.settings.add(name.replaceAll(/([^.]{63})[^.]+/g, "$1"));
  } else state.hasComputedName = true;
}

/** The arguments of the call whose parenthesis opens before `from`; none if it is not closed. */
function argumentsAt(code: string, from: number): string[] {
  const found: string[] = [];
  const limit = Math.min(code.length, from + MAX_ARGUMENT_CHARS);
  for (let [at, start, depth] = [from, from, 0]; at < limit; at++) {
    const char = code[at];
    if (char === "(" || char === "[") depth += 1;
    else if (depth > 0) depth -= char === ")" || char === "]" ? 1 : 0;
    else if (char === "," || char === ")") {
      found.push(code.slice(start, at).trim());
      if (char === ")") return found;
      start = at + 1;
    }
  }
  return [];
}

/** Returns the calls of `set_config` that only the statement's parameters decide. */
function noteCode(state: HiddenState, code: string): BoundSetConfig[] {
  for (const [, name = ""] of [...code.matchAll(SET), ...code.matchAll(READ)]) {
    if (name.includes(".")) noteSettingName(state, name.replaceAll(/\s/g, ""));
  }
  const [, load, called, seed] = COMMAND.exec(code) ?? [];
  if (load || seed) state.command = load ? "LOAD" : "SET seed";
  if (called) state.command = `${called}()`;
  if (/\buescape\b|\bu&/.test(code)) state.hasComputedName = true;
  // Without a literal or a parameter, the process IDs come from the server, and so are valid there.
  state.cancelsByPid ||= /\bpg_(?:cancel|terminate)_backend\s*\(/.test(code) && /\b\d/.test(code);
  const bound: BoundSetConfig[] = [];
  for (const { index, 0: { length } } of code.matchAll(SET_CONFIG)) {
    const [first = "", , third = ""] = argumentsAt(code, index + length);
    const [, literal, number] = NAME_ARGUMENT.exec(first) ?? [];
    const local = LOCAL_ARGUMENT.exec(third);
    const isLocal = local?.[1] ? Number(local[1]) : null;
    if (literal !== undefined) noteSettingName(state, literal);
    else if (local && isLocal === null) continue;
    else if (number || isLocal) bound.push({ name: number ? Number(number) : null, isLocal });
    else state.hasComputedName = true;
  }
  return bound;
}

/** Notes text in which code can't be told from strings and comments, such as a piece of a long statement. */
export function noteUnsplitSql(state: HiddenState, text: RawText): void {
  const lower = lowerAscii(text);
  const code = lower.replaceAll(/\/\*[^*]{0,200}\*\/|--[^\n]{0,200}\n|"/g, " ");
  const bound = noteCode(state, code.replaceAll("''", "'"));
  const [, called, load] = COMMAND_WORD.exec(lower) ?? [];
  if (called || load) state.command = load ? "LOAD" : `${called}()`;
  state.hasComputedName ||= bound.length > 0 || /\bset_config"?\s*(?:\/\*|--)/.test(lower);
}

function noteStrings(state: HiddenState, { code, strings }: SplitSql, depth: number): void {
  const isExecuted = /\bexecute\b/.test(code);
  const isEdited = /\b(?:\w*replace|overlay|translate)\s*\(/.test(code);
  const hasUpdate = strings.some(({ text }) => /\b(?:update|alter)\b/i.test(text));
  for (const { at, text } of strings) {
    const [head = "", ...rest] = lowerAscii(text).split(";");
    // After an operator or a comma, a string may continue such a statement.
    const isContinued = hasUpdate && /(?:\|\||,)\s*$/.test(code.slice(Math.max(0, at - 99), at));
    state.hasComputedName ||= isExecuted &&
      (isContinued ? rest : [head, ...rest]).some((one) =>
        DYNAMIC_SET.test(one) || isEdited && /^\s*set\s|\bset_config\b/.test(one)
      );
    if (depth < MAX_DEPTH) noteProcedure(state, text, depth + 1);
    else noteUnsplitSql(state, text);
  }
}

/** Notes the body of a function or another definition. Returns its code. */
export function noteProcedure(state: HiddenState, text: RawText, depth = 1): string {
  const split = splitSql(text);
  const { code } = split;
  if (split.isAmbiguous) noteUnsplitSql(state, text);
  if (noteCode(state, code).length > 0) state.hasComputedName = true;
  state.catchesErrors ||= /\bexception\s+when\b/.test(code);
  state.readsSequence ||= /\b(?:curr|last)val\s*\(/.test(code);
  if (/\bexecute\b/.test(code) || RUNS_STRINGS.test(code)) noteStrings(state, split, depth);
  return code;
}

/** Notes a client's statement. Returns its code, and the calls that must be looked at whenever it is bound. */
function noteStatement(
  state: HiddenState,
  text: RawText,
): { readonly code: string; readonly bound: readonly BoundSetConfig[] } {
  const split = splitSql(text);
  const { code } = split;
  if (split.isAmbiguous) noteUnsplitSql(state, text);
  if (RUNS_STRINGS.test(code)) noteStrings(state, split, 0);
  return { code, bound: noteCode(state, code) };
}

/** Four characters in lower case, as one number. */
function windowOf(word: string): number {
  return [...word].reduce((sum, one) => sum << 8 | one.charCodeAt(0) | 32, 0);
}

function slotOf(window: number): number {
  return Math.imul(window, 0x9e3779b1) >>> 22;
}

const SET_WORD = windowOf("set");

for (
  const part
    of "set_ seed load link rval tval kend etup weak kup_ cute pare xcep scar eset zone tyle y_nu m_nu c_mo onfo scap"
      .split(" ").concat("do '")
) {
  if (WINDOWS[slotOf(windowOf(part))]) throw new Error(`${part} collides`);
  WINDOWS[slotOf(windowOf(part))] = windowOf(part);
}

/** Whether {@linkcode noteStatement} could find anything. Every statement passes here, so it builds no string. */
export function mayChangeHiddenState(bytes: Uint8Array, from: number, to: number): boolean {
  let hasSet = false;
  let window = 0;
  for (let at = from; at < to; at++) {
    const byte = bytes[at] ?? 0;
    window = window << 8 | byte | 32;
    hasSet ||= (window & 0xffffff) === SET_WORD;
    if (hasSet && byte === DOT || byte === BACKSLASH || WINDOWS[slotOf(window)] === window) return true;
  }
  return false;
}

/** SQL text with its comments removed and its string constants taken out. */
interface SplitSql {
  /** In lower case, without the quotes of identifiers. A string constant stays only if it is a single name. */
  readonly code: string;
  /** The contents of the string constants, each with the offset in `code` at which it stood. */
  readonly strings: readonly { readonly at: number; readonly text: RawText }[];
  /** The offsets in the text of the semicolons between statements. */
  readonly ends: readonly number[];
  /** Whether a backslash makes the end of a string depend on the session's settings. */
  readonly isAmbiguous: boolean;
}

/** The start of a comment or of anything quoted, a semicolon, or a word, which may contain a dollar sign. */
const TOKEN =
  /--|\/\*|[eE]'|(?:[uU]&)?['"]|;|\$(?:[a-zA-Z_\x80-\xff][\w\x80-\xff]*)?\$|[a-zA-Z_\x80-\xff][\w$\x80-\xff]*/g;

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

/** Only what an escape gives in ASCII matters here. */
function unescape(escape: string, radix: number): string {
  if (escape === "''") return "'";
  if (escape.length === 2 && !/\d/.test(escape)) return /[nrtf]/.test(escape) ? "\n" : escape.slice(1);
  const digits = escape.replace(/^\\[xuU+]?/, "");
  const code = parseInt(digits, /^\\\d/.test(escape) ? radix : 16);
  return code < 128 ? String.fromCharCode(code) : "\x80";
}

/** Reads what is quoted, with its continuations on later lines. `raw` still has its escapes. */
function quotedAt(text: RawText, from: number, opening: string): { raw: RawText; end: number } {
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
    if (opening.endsWith('"') || !CONTINUATION.test(text)) return { raw, end: end + 1 };
  }
}

function contentOf(raw: RawText, opening: string): RawText {
  if (opening.startsWith("$")) return raw;
  if (opening.includes("&")) return raw.replaceAll(UNICODE_ESCAPE, (one) => unescape(one, 16));
  return opening.length === 2 ? raw.replaceAll(ESCAPE, (one) => unescape(one, 8)) : raw.replaceAll("''", "'");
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
      isAmbiguous ||= token === "'" && /\\(?:'|$)/.test(raw) || /^e'$/i.test(token) && /[\x80-\xff]\\/.test(raw);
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

const READ_AFTER =
  /^\s*(?:set\s+(?:session\s+)?pgraft\s*\.\s*read_after\s*(?:=|to\b)\s*([^\s]*)|reset\s+pgraft\s*\.\s*read_after|(?:reset|discard)\s+all)\s*$/;

const STYLE =
  /\b(?:(?:re)?set\s+(?:(?:session|local)\s+)?|set_config\s*\(\s*')(?:datestyle|intervalstyle|time\s*zone|standard_conforming_strings)\b/;

/** Whether code sets a style of dates or strings. The server reports only the net change at the end of a request. */
export function setsStyle(code: string): boolean {
  return STYLE.test(code);
}

/**
 * Notes a whole statement.
 *
 * @param name Its name in a Parse message; null in a simple query.
 * @returns Its code, in lower case and without comments and strings.
 */
export function noteWholeStatement(notes: HiddenState, name: RawText | null, text: RawText): string {
  const { code, bound } = noteStatement(notes, text);
  if (bound.length > 0) {
    // The arguments of an EXECUTE are not read.
    const isRead = name !== null && !/^\s*prepare\b/.test(code) && notes.bound.size < MAX_BOUND_STATEMENTS;
    if (isRead) notes.bound.set(name, bound);
    else notes.hasComputedName = true;
  }
  notes.hasHiddenStyle ||= UNREPORTED_STYLE.test(code);
  if (!/read_after|(?:reset|discard)\s+all/.test(code)) return code;
  for (const { code, strings } of splitStatements(text).map(splitSql)) {
    const [found, word = "default"] = READ_AFTER.exec(code) ?? [];
    if (found) notes.readAfter = strings[0]?.text ?? word;
  }
  return code;
}

function shortAt(body: RawText, at: number): number {
  return body.charCodeAt(at) << 8 | body.charCodeAt(at + 1);
}

/** The values in a Bind message, from the offset behind the statement's name. Those beyond its end are missing. */
function boundValues(body: RawText, from: number): RawText[] {
  const values: RawText[] = [];
  let at = from + 2 + 2 * shortAt(body, from);
  const count = shortAt(body, at);
  for (at += 2; values.length < count && at + 4 <= body.length;) {
    const end = at + 4 + Math.max(0, rawIntegerAt(body, at));
    if (end > body.length) break;
    values.push(body.slice(at + 4, at = end));
  }
  return values;
}

/** Notes the start of a Bind message, if its statement calls `set_config` with parameters. */
export function noteBind(notes: HiddenState, body: RawText): void {
  const [portal = "", name, rest] = body.split("\0", 3);
  if (name === undefined || rest === undefined) {
    notes.hasComputedName = true;
    return;
  }
  const calls = notes.bound.get(name);
  if (!calls) return;
  const values = boundValues(body, portal.length + name.length + 2);
  for (const { name, isLocal } of calls) {
    const local = isLocal === null ? "" : values[isLocal - 1] ?? "";
    // In binary, true is the byte 1.
    if (/^(?:t|true|on|y|yes|1)$/i.test(local) || local === "\x01") continue;
    const given = name === null ? undefined : values[name - 1];
    if (given === undefined) notes.hasComputedName = true;
    else noteSettingName(notes, given);
  }
}
