import type { RawText } from "./raw_text.ts";

/** The setting by which a session asks to see earlier commits on a standby. */
export const READ_AFTER_SETTING = "pgraft.read_after";

/** State that a session's statements may have set up, and that PostgreSQL does not list. */
export interface StatementNotes {
  /** The names of custom settings, in lower case. */
  readonly settings: Set<string>;
  /** State that can be neither read nor rebuilt; null for none. */
  obstacle: "unlisted_setting" | "sequence_value" | "library" | null;
  /** The value that the client has given to {@linkcode READ_AFTER_SETTING}, until the router takes it. */
  readAfter: string | null;
}

/** With more names, a session counts as having an unknown setting. */
const MAX_SETTINGS = 64;

const NAME = String.raw`[\w$\x80-\xff]{1,63}`;
const COMMENT = String.raw`/\*[^*]{0,200}\*/|--[^\n]{0,200}\n`;
const SPACE = String.raw`(?:\s|${COMMENT}){1,40}`;
const SET = new RegExp(
  String
    .raw`\bset${SPACE}(?:session${SPACE})?("?${NAME}(?:"?\."?${NAME}){1,8}"?)(?:${SPACE})?(?:=|to\b)`,
  "gi",
);
const SET_CONFIG = new RegExp(
  String
    .raw`\bset_config"?\s{0,40}\(\s{0,40}(?:'([\w$.\x80-\xff]{1,200})'(?:::\w+)?\s{0,40},|([^()]{0,400},\s{0,40}true\s{0,40}\)))?`,
  "gi",
);
const SEQUENCE_VALUE = /\b(?:curr|last)val"?\s{0,40}\(/i;
const LIBRARY = /(?:^|[;\0])\s{0,40}load\s{1,40}'|\bdblink_connect/i;
const READ_AFTER =
  /(?:^|[;\0])\s{0,40}(?:set\s+(?:session\s+)?pgraft\.read_after\s*(?:=|to\b)\s*'?([^\s';\0]{0,40})|reset\s+pgraft\.read_after)(?=[\s';\0])/gi;
/** A comment, a string in which no statement can hide, or a character that begins neither. */
const PLAIN_TOKEN = new RegExp(
  String.raw`(${COMMENT})|'[\w ,./:-]{0,200}'|(?!/\*|--)[^'"$]`,
  "gy",
);
/** How far into a message {@linkcode READ_AFTER} is looked for. */
const MAX_PLAIN_CHARS = 1000;

/** Four characters in lower case, as one number. */
function windowOf(word: string): number {
  return [...word].reduce((sum, one) => sum << 8 | one.charCodeAt(0) | 32, 0);
}

const SET_WORD = windowOf("set");
const DOT = ".".charCodeAt(0);
const [SET_CONFIG_START, CURRVAL_END, LASTVAL_END, LOAD, DBLINK_END] = [
  "set_",
  "rval",
  "tval",
  "load",
  "link",
].map(windowOf);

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
      hasSet && byte === DOT || window === SET_CONFIG_START ||
      window === CURRVAL_END || window === LASTVAL_END || window === LOAD ||
      window === DBLINK_END
    ) return true;
  }
  return false;
}

/** The start of a message, without comments, as far as it is surely not within a string. */
function plainStartOf(text: RawText): RawText {
  const tokens = text.slice(0, MAX_PLAIN_CHARS).matchAll(PLAIN_TOKEN);
  return Array.from(tokens, ([token, comment]) => comment ? " " : token).join(
    "",
  );
}

/**
 * Adds what a statement's text says. Hidden state is also found within strings and comments, which errs on the safe
 * side. {@linkcode READ_AFTER_SETTING} is not, because a client's data must not change it.
 */
export function noteStatement(
  former: StatementNotes | null,
  text: RawText,
  isStart: boolean,
): StatementNotes | null {
  const notes = former ??
    { settings: new Set<string>(), obstacle: null, readAfter: null };
  for (const [, name = ""] of text.matchAll(SET)) noteSetting(notes, name);
  for (const [, name, local] of text.matchAll(SET_CONFIG)) {
    if (name !== undefined) noteSetting(notes, name);
    else if (local === undefined) notes.obstacle = "unlisted_setting";
  }
  if (SEQUENCE_VALUE.test(text)) notes.obstacle = "sequence_value";
  if (LIBRARY.test(text)) notes.obstacle = "library";
  const plain = isStart && /read_after/i.test(text) ? plainStartOf(text) : "";
  for (const [, value = "default"] of plain.matchAll(READ_AFTER)) {
    notes.readAfter = value;
  }
  const isEmpty = notes.settings.size === 0 && notes.obstacle === null &&
    notes.readAfter === null;
  return isEmpty ? null : notes;
}

function noteSetting(notes: StatementNotes, quoted: string): void {
  const name = quoted.replaceAll('"', "").replaceAll(
    /[A-Z]/g,
    (letter) => letter.toLowerCase(),
  );
  if (!name.includes(".") || notes.settings.has(name)) return;
  if (notes.settings.size < MAX_SETTINGS) notes.settings.add(name);
  else notes.obstacle = "unlisted_setting";
}
