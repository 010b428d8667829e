/**
 * Finds in SQL text what may set up state in a backend that PostgreSQL lists nowhere. It reads both the statements of
 * clients and the definitions in a database.
 *
 * @module
 */
import type { RawText } from "./raw_text.ts";
import { lowerAscii, type SplitSql, splitSql } from "./sql_text.ts";

/** A call of `set_config` that depends on a statement's parameters, which are given by their numbers. */
export interface BoundSetConfig {
  /** Null if it is computed. */
  readonly name: number | null;
  /** Null if the setting outlasts the transaction. */
  readonly isLocal: number | null;
}

/** What some SQL may leave behind in its backend. */
export interface HiddenState {
  /** The names of custom settings, in lower case. */
  readonly settings: Set<RawText>;
  /** Whether it sets a setting for the session whose name is computed. */
  hasComputedName: boolean;
  /** The command or function whose effect can be neither read nor repeated; null for none. */
  command: string | null;
  /** Whether a procedure calls `currval` or `lastval`. */
  readsSequence: boolean;
  /** Whether a procedure catches errors. */
  catchesErrors: boolean;
  /** Whether it signals a backend whose process ID it is given. */
  cancelsByPid: boolean;
}

/** With more names, they count as computed. */
const MAX_SETTINGS = 1024;
/** Code in a string in a string in a string is the deepest that is told from data. */
const MAX_DEPTH = 3;
const MAX_ARGUMENT_CHARS = 1000;

const WORD = String.raw`[\w$\x80-\xff]{1,200}`;
const SET = new RegExp(
  String
    .raw`\b(?:re)?set\s{1,99}(?:(?:session|local)\s{1,99})?(${WORD}(?:\s{0,99}\.\s{0,99}${WORD}){1,8})`,
  "g",
);
const READ = /\bcurrent_setting\s{0,99}\(\s{0,99}'([\w$.\x80-\xff]{1,200})'/g;
const SET_CONFIG = /\bset_config(?:_by_name)?\s*\(/g;
const COMMAND =
  /(?:^|[;\0]|\b(?:begin|then|else|loop))\s{0,99}(load)\s*[e']|\b(setseed|dblink_connect(?:_u)?|pg_replication_origin_session_setup|pg_backup_start|set_session_auth|set_user(?:_u)?|isn_weak)\s*\(|(?:^|[;\0]|\bbegin)\s{0,99}set\s+(?:(?:session|local)\s+)?(seed)\s*(?:=|to\b)/;
/** In text that is not split, a comment may stand anywhere, so a word is enough. */
const COMMAND_WORD =
  /\b(setseed|dblink_connect|pg_replication_origin_session_setup|pg_backup_start|set_session_auth|set_user|isn_weak)\b|(?:^|[;\0]|\*\/|\n)\s{0,99}(load)\s{0,99}(?:e?'|\$|\/\*)/;
/** Its strings are code. */
const RUNS_STRINGS =
  /(?:^|[;\0])\s{0,99}do\b|\bcreate\s+(?:or\s+replace\s+)?(?:function|procedure)\b|\b(?:query_to_xml\w*|ts_stat|crosstab\w*)\s*\(/;
/** The start of a dynamic SET, which breaks off before its name is complete. */
const DYNAMIC_SET = /^\s*set(?:\s+(?:session\s+)?[\w."]*)?(?:%|$)/;
const CAST = String.raw`(?:\s*::[\w\s.]+)?`;
const NAME_ARGUMENT = new RegExp(
  String.raw`^(?:'([\w$.\x80-\xff]*)'|\$(\d+))${CAST}$`,
);
const LOCAL_ARGUMENT = new RegExp(
  String.raw`^(?:true|'(?:t|true|on|y|yes|1)'|\$(\d+))${CAST}$`,
);

/** Nothing is found yet. */
export function createHiddenState(): HiddenState {
  return {
    settings: new Set(),
    hasComputedName: false,
    command: null,
    readsSequence: false,
    catchesErrors: false,
    cancelsByPid: false,
  };
}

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
  // Without a number or a parameter, the process IDs come from the server, and so are its own.
  state.cancelsByPid ||= /\bpg_(?:cancel|terminate)_backend\s*\(/.test(code) &&
    /\b\d/.test(code);
  const bound: BoundSetConfig[] = [];
  for (const { index, 0: { length } } of code.matchAll(SET_CONFIG)) {
    const [first = "", , third = ""] = argumentsAt(code, index + length);
    const [, literal, number] = NAME_ARGUMENT.exec(first) ?? [];
    const local = LOCAL_ARGUMENT.exec(third);
    const isLocal = local?.[1] ? Number(local[1]) : null;
    if (literal !== undefined) noteSettingName(state, literal);
    else if (local && isLocal === null) continue;
    else if (number || isLocal) {
      bound.push({ name: number ? Number(number) : null, isLocal });
    } else state.hasComputedName = true;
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
  state.hasComputedName ||= bound.length > 0 ||
    /\bset_config"?\s*(?:\/\*|--)/.test(lower);
}

function noteStrings(
  state: HiddenState,
  { code, strings }: SplitSql,
  depth: number,
): void {
  const isExecuted = /\bexecute\b/.test(code);
  const isEdited = /\b(?:\w*replace|overlay|translate)\s*\(/.test(code);
  const hasUpdate = strings.some(({ text }) =>
    /\b(?:update|alter)\b/i.test(text)
  );
  for (const { at, text } of strings) {
    const [head = "", ...rest] = lowerAscii(text).split(";");
    // After an operator or a comma, a string may continue such a statement.
    const isContinued = hasUpdate &&
      /(?:\|\||,)\s*$/.test(code.slice(Math.max(0, at - 99), at));
    state.hasComputedName ||= isExecuted &&
      (isContinued ? rest : [head, ...rest]).some((one) =>
        DYNAMIC_SET.test(one) ||
        isEdited && /^\s*set\s|\bset_config\b/.test(one)
      );
    if (depth < MAX_DEPTH) noteProcedure(state, text, depth + 1);
    else noteUnsplitSql(state, text);
  }
}

/** Notes the body of a function or another definition. Returns its code. */
export function noteProcedure(
  state: HiddenState,
  text: RawText,
  depth = 1,
): string {
  const split = splitSql(text);
  const { code } = split;
  if (split.isAmbiguous) noteUnsplitSql(state, text);
  if (noteCode(state, code).length > 0) state.hasComputedName = true;
  state.catchesErrors ||= /\bexception\s+when\b/.test(code);
  state.readsSequence ||= /\b(?:curr|last)val\s*\(/.test(code);
  if (/\bexecute\b/.test(code) || RUNS_STRINGS.test(code)) {
    noteStrings(state, split, depth);
  }
  return code;
}

/** Notes a client's statement. Returns its code, and the calls that must be looked at whenever it is bound. */
export function noteStatement(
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
/** An escape may hide any word. */
const BACKSLASH = "\\".charCodeAt(0);
const DOT = ".".charCodeAt(0);
/** A part of each word that {@linkcode noteStatement} looks for, by its hash. */
const WINDOWS = new Int32Array(1024);
for (
  const part
    of "set_ seed load link rval tval kend etup weak kup_ cute pare xcep scar eset zone tyle y_nu m_nu c_mo onfo scap"
      .split(" ").concat("do '")
) {
  if (WINDOWS[slotOf(windowOf(part))]) throw new Error(`${part} collides`);
  WINDOWS[slotOf(windowOf(part))] = windowOf(part);
}

/** Whether {@linkcode noteStatement} could find anything. Every statement passes here, so it builds no string. */
export function mayChangeHiddenState(
  bytes: Uint8Array,
  from: number,
  to: number,
): boolean {
  let hasSet = false;
  let window = 0;
  for (let at = from; at < to; at++) {
    const byte = bytes[at] ?? 0;
    window = window << 8 | byte | 32;
    hasSet ||= (window & 0xffffff) === SET_WORD;
    if (
      hasSet && byte === DOT || byte === BACKSLASH ||
      WINDOWS[slotOf(window)] === window
    ) {
      return true;
    }
  }
  return false;
}
