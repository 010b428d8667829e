/**
 * The words by which SQL may leave something in a backend that PostgreSQL does not list. The router looks for them in
 * clients' statements, and PostgreSQL in the definitions of a database.
 *
 * Nothing is parsed, so strings and comments count as code. Two forms are understood, `SET a.b =` and
 * `set_config('a.b',`. A setter with a computed name prevents a move. Disguised spellings are not detected.
 *
 * A match may name a setting to carry over, or prevent a move. It never affects a running session. The list is frozen:
 * each pattern also matches harmless SQL, so document a new gap in docs/guides/sessions.md instead of adding one.
 *
 * A pattern is for text in lower case, and must mean the same to JavaScript and to PostgreSQL. A space in it stands for
 * any white space and double quotes, or none.
 *
 * @module
 */
import type { RawText } from "../../../../pg/protocol/mod.ts";

/** Where a statement may begin. A string that is a single word is data. */
const START = String.raw`(?:^|[;\n\r$]|'(?!\w+'[^'])|\*/|\b(?:begin|then|else|loop)\b) `;
const COMMENT = String.raw`/\*|--`;
const NAME = String.raw`[\w$.\x80-\uffff]`;
const PART = String.raw`[\w$\x80-\uffff]+`;
const SET = String.raw`set[\s"] (?:(?:session|local)[\s"] )?`;
const EXECUTE = String.raw`\bexecute\b`;
/** `SET` at the start of a string or statement, or after a comment, unless it continues a dynamic `UPDATE`. */
const DYNAMIC_SET = String.raw`(?:['$;]|\*/|--(?:-?[^\n-])*-?[\n]) set\b(?<!['$] update[\s][^;]{1,80})`;
/** What follows a `SET` that computes no session setting's name: a parenthesis, a complete name, or a keyword. */
const LITERAL_TARGET = String.raw` \(|[\s] (?:session[\s] )?(?!session[\s])\w+(?: \. \w+)*(?: =|[\s] [^\s".])`;

/** The two forms. Each captures a name. A setting that is read may have been set by a computed name. */
export const NAME_PATTERNS: readonly string[] = [
  String.raw`\b(?:re)?${SET}(${PART}(?: \. ${PART})+) (?:[=;'%]|to\b|from\b|$)`,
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

/** A statement has a word if all its patterns match. */
export type Word = readonly [kind: WordKind, cause: string, ...patterns: string[]];

export const WORDS: readonly Word[] = [
  ...STATEFUL_FUNCTIONS.split(" ").map((name): Word => [
    "command",
    `${name}()`,
    String.raw`\b${name}(?:_u)? (?:\(|${COMMENT})`,
  ]),
  ["command", "LOAD", String.raw`${START}load (?:e?'|\$|${COMMENT})`],
  ["command", "SET seed", String.raw`${START}${SET}seed\b|\bset_config \( e?'+seed'`],
  ["computed", "", String.raw`\bset_config(?:_by_name)?\b(?! \( e?(?:'${NAME}+'|''${NAME}+'') (?::: ${NAME}+ )?,)`],
  ["computed", "", EXECUTE, `${DYNAMIC_SET}(?!${LITERAL_TARGET})`],
  // A literal name may be a template.
  [
    "computed",
    "",
    EXECUTE,
    String.raw`set_config(?! \([^,()]*,(?:[^,()]|\([^()]*\))*, true \))|['$;] set[\s] (?:session[\s] )?${PART} \.`,
    String.raw`(?:replace|overlay|translate) \(`,
  ],
  ["sequence", "", String.raw`\b(?:curr|last)val (?:\(|${COMMENT})`],
  ["hidden_style", "", "timezone_abbreviations|array_nulls|transform_null_equals|lc_monetary"],
  ["style", "", String.raw`(?:${SET}|set_config \( ')(?:datestyle|intervalstyle|time zone|standard_conforming)`],
  ["prepare", "", String.raw`\bprepare\b`],
];

/** A part of each word and form. Every statement is tested for these, and most have none. */
export const CLUES: RegExp =
  /(?:\b|\\[nrt])(?:(?:re)?set|load|execute|prepare)|set_config|_setting|dblink_|_setup|pg_backup|isn_weak|zone_abb|_null|lc_mon/i;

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
  // In an escape string, these sequences separate words.
  const unescaped = lowerAscii(text).replaceAll(/\\[nrt]/g, "\n");
  return unescaped.replaceAll(/[ \t\f\v"]+/g, " ").replaceAll(/ ?[\n\r][ \n\r]*/g, "\n").replaceAll("\0", ";");
}

/**
 * The words in a folded text, with their causes. A long statement arrives in pieces, so `matched` collects the patterns
 * that any of its pieces has matched.
 */
export function findWords(text: RawText, matched: Set<RegExp>): Map<WordKind, string> {
  for (const { patterns } of COMPILED_WORDS) {
    for (const pattern of patterns) if (pattern.test(text)) matched.add(pattern);
  }
  const found = COMPILED_WORDS.filter(({ patterns }) => patterns.every((one) => matched.has(one)));
  return new Map(found.map(({ kind, cause }) => [kind, cause]));
}

/** The names that the two forms give in a folded text. */
export function findNames(text: RawText): RawText[] {
  return COMPILED_NAMES.flatMap((pattern) => [...text.matchAll(pattern)].map(([, name = ""]) => name));
}
