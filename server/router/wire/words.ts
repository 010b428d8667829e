/**
 * The words by which SQL may leave something in a backend that PostgreSQL does not list. The router looks for them in
 * clients' statements, and PostgreSQL in the definitions of a database.
 *
 * Nothing is parsed, so strings and comments count as code. Two forms are understood, `SET a.b =` and
 * `set_config('a.b',`. Any other setter, and any spelling that could hide one, is a doubt that keeps a session from
 * moving.
 *
 * A pattern is for text in lower case, and must mean the same to JavaScript and to PostgreSQL. A space in it stands for
 * any white space and double quotes, or none.
 *
 * @module
 */
import type { RawText } from "../../../pg/protocol/mod.ts";

/** Where a statement may begin. A string that is a single word is data. */
const START = String.raw`(?:^|[;\n\r$]|'(?!\w+'[^'])|\*/|\b(?:begin|then|else|loop)\b) `;
const COMMENT = String.raw`/\*|--`;
const NAME = String.raw`[\w$.\x80-\uffff]`;
const PART = String.raw`[\w$\x80-\uffff]+`;
const SET = String.raw`set[\s"] (?:(?:session|local)[\s"] )?`;
const CODE = String.raw`${START}do\b|\bcreate (?:or replace )?(?:function|procedure)\b`;
const EXECUTE = String.raw`\bexecute\b`;
/** A comment in the place of a setting's name or within it, or a name in dollar quotes. */
const HIDDEN_NAME = String
  .raw`${START}(?:set|${SET}(?:${PART} \. )*(?:${PART} )?)(?:${COMMENT})|\bset_config (?:\( )?(?:${COMMENT}|\$\w*\$)`;

/** The two forms. Each captures a name. A setting that is read may have been set by a computed name. */
export const NAME_PATTERNS: readonly string[] = [
  String.raw`\b(?:re)?${SET}(${PART}(?: \. ${PART})+) (?:[=;']|to\b|from\b|$)`,
  String.raw`\b(?:set_config|current_setting) \( e?'+(${NAME}+)'`,
];

const STATEFUL_FUNCTIONS =
  "setseed dblink_connect pg_replication_origin_session_setup pg_backup_start set_session_auth set_user isn_weak";

/** What a word may mean. */
export type WordKind =
  /** An effect that can be neither read nor repeated. */
  | "command"
  /** A setting whose name is not known. */
  | "computed"
  /** A read of `currval` or `lastval`, which matters in a stored definition. */
  | "sequence"
  /** A change of how constants are read: one that PostgreSQL does not report, and one that it does. */
  | "hidden_style"
  | "style"
  | "prepare";

/** A text has a word if all its patterns match. The first is the word itself, and the others are its context. */
export type Word = readonly [kind: WordKind, cause: string, ...patterns: string[]];

export const WORDS: readonly Word[] = [
  ...STATEFUL_FUNCTIONS.split(" ").map((name): Word => [
    "command",
    `${name}()`,
    String.raw`\b${name}(?:_u)? (?:\(|${COMMENT})`,
  ]),
  ["command", "LOAD", String.raw`${START}load (?:e?'|\$|${COMMENT})`],
  ["command", "SET seed", String.raw`${START}${SET}seed\b|\bset_config \( e?'+seed'`],
  ["command", "a comment or dollar quotes at a setting's name", HIDDEN_NAME],
  ["command", "a Unicode escape", String.raw`\bu&[\s"']`],
  ["command", "DO without dollar quotes", String.raw`${START}do\b (?:language \w+ )?(?:e?'|${COMMENT})`],
  ["command", "an escape in code", `${CODE}|${EXECUTE}`, String.raw`\be'`, String.raw`\\`],
  ["command", "a string of several lines in code", `${CODE}|${EXECUTE}`, String.raw`\w'[\s] '\w`],
  ["computed", "", String.raw`\bset_config(?:_by_name)?\b(?! \( e?(?:'${NAME}+'|''${NAME}+'') (?::: ${NAME}+ )?,)`],
  ["computed", "", EXECUTE, String.raw`['$;] set\b(?! local[\s] [^\s.])|\bexecute (?:${COMMENT})`],
  ["computed", "", EXECUTE, String.raw`[\n\r/] set[\s] (?:session )?(?:${PART} \. )*[%']`, COMMENT],
  [
    "computed",
    "",
    EXECUTE,
    String.raw`set_config(?! \([^,()]*,(?:[^,()]|\([^()]*\))*, true \))`,
    String.raw`(?:replace|overlay|translate) \(`,
  ],
  ["sequence", "", String.raw`\b(?:curr|last)val (?:\(|${COMMENT})`],
  ["hidden_style", "", "timezone_abbreviations|array_nulls|transform_null_equals|lc_monetary"],
  ["style", "", String.raw`(?:${SET}|set_config \( ')(?:datestyle|intervalstyle|time zone|standard_conforming)`],
  ["prepare", "", String.raw`\bprepare\b`],
];

/** A part of each word and form. Every statement is tested for these, and most have none. */
export const CLUES: RegExp =
  /\b(?:(?:re)?set|load|do\b|u&|execute|prepare|create)|set_config|_setting|dblink_|_setup|pg_backup|isn_weak|zone_abb|_null|lc_mon/i;

/**
 * PostgreSQL crashes when it describes a FETCH whose cursor is closed. After a comment, the word may be the first.
 */
export const MAY_BE_FETCH: RegExp =
  /^(?![\s\0]*(?!fetch)\w)(?:[^]*[\0\n\r;/])?[ \t\f\v]*fetch\b(?! (?:first|next) [\w$]+ rows? only)/i;

/** A pattern as PostgreSQL takes it. */
export function patternForServer(pattern: string): string {
  return pattern.replaceAll(" ", '[\\s"]*').replaceAll("\\b", "\\y");
}

/** A pattern for {@linkcode foldSql}'s result, in which no gap is longer than one character, nor is U+00A0 one. */
function compile(pattern: string, flags = ""): RegExp {
  return new RegExp(pattern.replaceAll(" ", "[ \\n]?").replaceAll("\\s", " \\n"), flags);
}

const COMPILED_WORDS = WORDS.map(([kind, cause, ...patterns]) => ({
  kind,
  cause,
  patterns: patterns.map((one) => compile(one)),
}));
const COMPILED_NAMES = NAME_PATTERNS.map((one) => compile(one, "g"));

/** Lowers ASCII letters only, as PostgreSQL does. */
export function lowerAscii(text: RawText): RawText {
  return /[\xc0-\xde]/.test(text) ? text.replaceAll(/[A-Z]+/g, (word) => word.toLowerCase()) : text.toLowerCase();
}

/** Lowers a text, and makes one character of each gap: a line feed if it had one, and else a space. */
export function foldSql(text: RawText): RawText {
  return lowerAscii(text).replaceAll(/[ \t\f\v"]+/g, " ").replaceAll(/ ?[\n\r][ \n\r]*/g, "\n").replaceAll("\0", ";");
}

/** The words in a folded text, with their causes. In a piece of a statement, the context may be in another piece. */
export function findWords(text: RawText, isWhole: boolean): Map<WordKind, string> {
  const found = COMPILED_WORDS.filter(({ patterns }) =>
    patterns.every((one, at) => at > 0 && !isWhole || one.test(text))
  );
  return new Map(found.map(({ kind, cause }) => [kind, cause]));
}

/** The names that the two forms give in a folded text. */
export function findNames(text: RawText): RawText[] {
  return COMPILED_NAMES.flatMap((pattern) => [...text.matchAll(pattern)].map(([, name = ""]) => name));
}
