import {
  type BoundSetConfig,
  createHiddenState,
  type HiddenState,
  noteSettingName,
  noteStatement,
} from "./hidden_state.ts";
import { rawIntegerAt, type RawText } from "./raw_text.ts";
import { splitSql, splitStatements } from "./sql_text.ts";

/** The setting by which a session asks to see earlier commits on a standby. */
export const READ_AFTER_SETTING = "pgraft.read_after";

/** What a session's statements have said of state that PostgreSQL does not list. */
export interface StatementNotes extends HiddenState {
  /** By the name of a prepared statement, its calls of `set_config` that depend on its parameters. */
  readonly bound: Map<RawText, readonly BoundSetConfig[]>;
  /** The value that the client has given to {@linkcode READ_AFTER_SETTING}, until the router takes it. */
  readAfter: string | null;
  /** Whether a prepared statement may have been read in a style that the server has not reported. */
  hasHiddenStyle: boolean;
}

const MAX_BOUND_STATEMENTS = 64;
const READ_AFTER =
  /^\s*(?:set\s+(?:session\s+)?pgraft\s*\.\s*read_after\s*(?:=|to\b)\s*([^\s]*)|reset\s+pgraft\s*\.\s*read_after|(?:reset|discard)\s+all)\s*$/;
/** They change how a statement is read, and PostgreSQL does not tell the client of a change. */
const UNREPORTED_STYLE =
  /\b(?:timezone_abbreviations|array_nulls|transform_null_equals|lc_monetary)\b/;
const STYLE =
  /\b(?:(?:re)?set\s+(?:(?:session|local)\s+)?|set_config\s*\(\s*')(?:datestyle|intervalstyle|time\s*zone|standard_conforming_strings)\b/;

/** Whether code sets a style of dates or strings. The server reports only what is left of that at the end of a request. */
export function setsStyle(code: string): boolean {
  return STYLE.test(code);
}

/** Nothing is noted yet. */
export function createStatementNotes(): StatementNotes {
  return {
    ...createHiddenState(),
    bound: new Map(),
    readAfter: null,
    hasHiddenStyle: false,
  };
}

/**
 * Notes a whole statement.
 *
 * @param notes The session's notes.
 * @param name Its name in a Parse message; null in a simple query.
 * @param text The statement.
 * @returns Its code, in lower case and without comments and strings.
 */
export function noteWholeStatement(
  notes: StatementNotes,
  name: RawText | null,
  text: RawText,
): string {
  const { code, bound } = noteStatement(notes, text);
  if (bound.length > 0) {
    // The arguments of an EXECUTE are not read.
    const isRead = name !== null && !/^\s*prepare\b/.test(code) &&
      notes.bound.size < MAX_BOUND_STATEMENTS;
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
export function noteBind(notes: StatementNotes, body: RawText): void {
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
