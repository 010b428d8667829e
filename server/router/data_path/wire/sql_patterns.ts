/**
 * Patterns, called markers, for SQL that may leave state in a backend which PostgreSQL does not list. Moving a session
 * to another server would lose that state. The router matches them against clients' statements, and has PostgreSQL
 * match them against a database's stored definitions.
 *
 * Nothing is parsed, so strings and comments count as code. Two forms are understood, `SET a.b =` and
 * `set_config('a.b',`. A setter with a computed name prevents a move. Disguised spellings are not detected.
 *
 * A match may name a setting to carry over, or prevent a move. It never affects a running session. The list is frozen:
 * each pattern also matches harmless SQL, so document a new gap in docs/reference/session-migration.md instead of
 * adding one.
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
/** One character of a setting's name, including the dots. */
const NAME = String.raw`[\w$.\x80-\uffff]`;
/** One identifier of a dotted name. */
const PART = String.raw`[\w$\x80-\uffff]+`;
const SET = String.raw`set[\s"] (?:(?:session|local)[\s"] )?`;
const EXECUTE = String.raw`\bexecute\b`;
/** `SET` at the start of a string or statement, or after a comment, unless it continues a dynamic `UPDATE`. */
const DYNAMIC_SET = String.raw`(?:['$;]|\*/|--(?:-?[^\n-])*-?[\n]) set\b(?<!['$] update[\s][^;]{1,80})`;
/** What follows a `SET` that computes no session setting's name: a parenthesis, a complete name, or a keyword. */
const LITERAL_TARGET = String.raw` \(|[\s] (?:session[\s] )?(?!session[\s])\w+(?: \. \w+)*(?: =|[\s] [^\s".])`;

/** Each captures a setting's name. Reads count too, because the setting may have been set by a computed name. */
export const NAME_PATTERNS: readonly string[] = [
  // SET app.tenant = 1, or RESET app.tenant
  String.raw`\b(?:re)?${SET}(${PART}(?: \. ${PART})+) (?:[=;'%]|to\b|from\b|$)`,
  // set_config('app.tenant', …), or current_setting('app.tenant')
  String.raw`\b(?:set_config|current_setting) \( e?'+(${NAME}+)'`,
];

/** Functions whose effect lasts for the session. Their marker also allows the suffix of `dblink_connect_u`. */
const STATEFUL_FUNCTIONS = [
  "setseed",
  "dblink_connect",
  "pg_replication_origin_session_setup",
  "pg_backup_start",
  "set_session_auth",
  "set_user",
  "isn_weak",
];

/** What a marker indicates. */
export type MarkerKind =
  /** An effect that can be neither read nor repeated. */
  | "command"
  /** A setting whose name is not known. */
  | "computed"
  /** A read of `currval` or `lastval`, which matters in a stored definition. */
  | "sequence"
  /** A change of how literals are parsed, which PostgreSQL does not report to the client. */
  | "hidden_style"
  /** Such a change that it does report. */
  | "style"
  /** A PREPARE command. */
  | "prepare";

/** A statement has a marker if all of the marker's patterns match. */
interface SqlMarker {
  readonly kind: MarkerKind;
  /** What the user is told; empty if the kind says it all. */
  readonly cause: string;
  /** The database search uses the first as a prefilter. */
  readonly patterns: readonly string[];
}

function marker(kind: MarkerKind, patterns: readonly string[], cause = ""): SqlMarker {
  return { kind, cause, patterns };
}

/** All markers. A client's statement reaches them only if it also matches {@linkcode MARKER_PREFILTER}. */
export const SQL_MARKERS: readonly SqlMarker[] = [
  ...STATEFUL_FUNCTIONS.map((name) => marker("command", [String.raw`\b${name}(?:_u)? (?:\(|${COMMENT})`], `${name}()`)),
  marker("command", [String.raw`${START}load (?:e?'|\$|${COMMENT})`], "LOAD"),
  marker("command", [String.raw`${START}${SET}seed\b|\bset_config \( e?'+seed'`], "SET seed"),
  // set_config(name, …), where the name is not a string literal.
  marker("computed", [String.raw`\bset_config(?:_by_name)?\b(?! \( e?(?:'${NAME}+'|''${NAME}+'') (?::: ${NAME}+ )?,)`]),
  // EXECUTE 'SET ' || name
  marker("computed", [EXECUTE, `${DYNAMIC_SET}(?!${LITERAL_TARGET})`]),
  // EXECUTE replace('SET a.b = …', …), where a literal name may be a template.
  marker("computed", [
    EXECUTE,
    String.raw`set_config(?! \([^,()]*,(?:[^,()]|\([^()]*\))*, true \))|['$;] set[\s] (?:session[\s] )?${PART} \.`,
    String.raw`(?:replace|overlay|translate) \(`,
  ]),
  marker("sequence", [String.raw`\b(?:curr|last)val (?:\(|${COMMENT})`]),
  marker("hidden_style", ["timezone_abbreviations|array_nulls|transform_null_equals|lc_monetary"]),
  marker("style", [String.raw`(?:${SET}|set_config \( ')(?:datestyle|intervalstyle|time zone|standard_conforming)`]),
  marker("prepare", [String.raw`\bprepare\b`]),
];

/** A cheap test that every client statement gets. Only the few that match it are searched for markers and names. */
export const MARKER_PREFILTER: RegExp =
  /(?:\b|\\[nrt])(?:(?:re)?set|load|execute|prepare)|set_config|_setting|dblink_|_setup|pg_backup|isn_weak|zone_abb|_null|lc_mon/i;

/**
 * Matches a statement that may be a FETCH, possibly after a comment. The router must not describe one: PostgreSQL
 * crashes when it describes a FETCH whose cursor is closed.
 *
 * The first lookahead rejects a statement that begins with another word. The last rejects `FETCH FIRST n ROWS ONLY`.
 */
export const MAY_BE_FETCH: RegExp =
  /^(?![\s\0]*(?!fetch)\w)(?:[^]*[\0\n\r;/])?[ \t\f\v]*fetch\b(?! (?:first|next) [\w$]+ rows? only)/i;

/** Translates a pattern to PostgreSQL's syntax. */
export function patternForServer(pattern: string): string {
  return pattern.replaceAll(" ", '[\\s"]*').replaceAll("\\b", "\\y");
}

/** Compiles a pattern for the output of {@linkcode foldSql}. It avoids `\s`, which would also match U+00A0. */
function compile(pattern: string, flags = ""): RegExp {
  return new RegExp(pattern.replaceAll(" ", "[ \\n]?").replaceAll("\\s", " \\n"), flags);
}

const COMPILED_MARKERS = SQL_MARKERS.map(({ kind, cause, patterns }) => ({
  kind,
  cause,
  patterns: patterns.map((pattern) => compile(pattern)),
}));
const COMPILED_NAMES = NAME_PATTERNS.map((pattern) => compile(pattern, "g"));

/** Lowers ASCII letters only, as PostgreSQL does. */
export function lowerAscii(text: RawText): RawText {
  // Raw text has one character per byte, and toLowerCase() would corrupt the bytes that are capitals in Latin-1.
  return /[\xc0-\xde]/.test(text) ? text.replaceAll(/[A-Z]+/g, (word) => word.toLowerCase()) : text.toLowerCase();
}

/** Lowercases SQL, and collapses each run of white space and quotes: to a line feed if it had one, else to a space. */
export function foldSql(text: RawText): RawText {
  // In an escape string, these sequences separate words.
  const unescaped = lowerAscii(text).replaceAll(/\\[nrt]/g, "\n");
  return unescaped.replaceAll(/[ \t\f\v"]+/g, " ").replaceAll(/ ?[\n\r][ \n\r]*/g, "\n").replaceAll("\0", ";");
}

/**
 * The markers in a folded text, with their causes. A long statement arrives in pieces, so `matched` collects the
 * patterns that any of its pieces has matched.
 */
export function findMarkers(text: RawText, matched: Set<RegExp>): Map<MarkerKind, string> {
  for (const { patterns } of COMPILED_MARKERS) {
    for (const pattern of patterns) if (pattern.test(text)) matched.add(pattern);
  }
  const markers = COMPILED_MARKERS.filter(({ patterns }) => patterns.every((pattern) => matched.has(pattern)));
  return new Map(markers.map(({ kind, cause }) => [kind, cause]));
}

/** Returns the setting names that {@linkcode NAME_PATTERNS} capture in the output of {@linkcode foldSql}. */
export function findNames(text: RawText): RawText[] {
  return COMPILED_NAMES.flatMap((pattern) => [...text.matchAll(pattern)].map(([, name = ""]) => name));
}
