/** An SQL token. */
interface Lexeme {
  readonly kind: "word" | "space" | "end" | "other";
  readonly text: string;
}

/** White space, comments, quoted texts and names, words, and single characters. */
const LEXEME =
  /\s+|--[^\n]*|(\/\*)|([eE]'(?:[^'\\]|\\[^]|'')*')|('(?:[^']|'')*')|("(?:[^"]|"")*")|(\$(?:[A-Za-z_\u0080-\uffff][\w\u0080-\uffff]*)?\$)|([A-Za-z_\u0080-\uffff][\w$\u0080-\uffff]*)|([^])/y;

/** How many words of a statement are looked at. */
const MAX_WORDS = 12;
/** How many tokens of a statement are kept, to bound the memory. */
const MAX_LEXEMES = 256;

function endOfComment(sql: string, start: number): number {
  let depth = 1;
  let at = start;
  while (depth > 0 && at < sql.length) {
    if (sql.startsWith("/*", at)) {
      depth += 1;
      at += 2;
    } else if (sql.startsWith("*/", at)) {
      depth -= 1;
      at += 2;
    } else at += 1;
  }
  return at;
}

function* lexemes(sql: string): Generator<Lexeme> {
  let at = 0;
  while (at < sql.length) {
    LEXEME.lastIndex = at;
    const match = LEXEME.exec(sql);
    if (!match) return;
    at = LEXEME.lastIndex;
    const [, comment, escaped, quoted, name, dollar, word, one] = match;
    const other = escaped ?? quoted ?? name ?? one;
    if (comment !== undefined) at = endOfComment(sql, at);
    if (dollar !== undefined) {
      const end = sql.indexOf(dollar, at);
      at = end < 0 ? sql.length : end + dollar.length;
      yield { kind: "other", text: dollar };
    } else if (word !== undefined) yield { kind: "word", text: word };
    else if (one === ";") yield { kind: "end", text: one };
    else if (other !== undefined) yield { kind: "other", text: other };
    else yield { kind: "space", text: " " };
  }
}

function* statements(sql: string): Generator<readonly Lexeme[]> {
  let found: Lexeme[] = [];
  for (const lexeme of lexemes(sql)) {
    if (lexeme.kind === "end") {
      if (found.length > 0) yield found;
      found = [];
    } else if (found.length < MAX_LEXEMES) {
      const before = found.at(-1)?.kind ?? "space";
      if (lexeme.kind !== "space" || before !== "space") found.push(lexeme);
    }
  }
  if (found.length > 0) yield found;
}

/** Whether a text has a COPY from or to the client. */
export function copiesWithClient(sql: string): boolean {
  return statementWords(sql).some(([first]) => first === "COPY") &&
    lexemes(sql).some(({ text }) => /^std(?:in|out)$/i.test(text));
}

/** Whether a text ends with a semicolon outside of quotes and comments. */
export function endsWithSemicolon(sql: string): boolean {
  const all = [...lexemes(sql)].filter(({ kind }) => kind !== "space");
  return all.at(-1)?.kind === "end" && !all.some(({ text }) => text === "'" || text === '"');
}

/**
 * Returns the first words of each statement, in upper case and without what is between them.
 *
 * @example Usage
 * ```ts
 * import { statementWords } from "./statements.ts";
 *
 * const [first, second] = statementWords("select ';'; /* ; *\/ vacuum full t");
 * if (first?.[0] !== "SELECT" || second?.[0] !== "VACUUM") throw new Error("There are two statements");
 * ```
 */
export function statementWords(sql: string): string[][] {
  return Array.from(
    statements(sql),
    (lexemes) =>
      lexemes.filter(({ kind }) => kind === "word").slice(0, MAX_WORDS).map(({ text }) => text.toUpperCase()),
  );
}

/**
 * Returns the beginning of each statement, without comments and dollar-quoted content, and with white space collapsed.
 */
export function normalizeStatements(sql: string): string[] {
  return Array.from(statements(sql), (lexemes) => lexemes.map(({ text }) => text).join(""));
}

/** Replaces a literal. It is ASCII, so every database encoding accepts it. */
const NO_VALUE = "'...'";
/** The maximum length of redacted SQL. */
const MAX_SHOWN_CHARACTERS = 2000;

/**
 * Returns the beginning of the SQL, without comments and string literals, which may be passwords.
 *
 * @example Usage
 * ```ts
 * import { redactSqlLiterals } from "./statements.ts";
 *
 * const shown = redactSqlLiterals("create role app password 'secret'");
 * if (shown !== "create role app password '...'") throw new Error("The password must be out");
 * ```
 */
export function redactSqlLiterals(sql: string): string {
  let shown = "";
  for (const { text } of lexemes(sql)) {
    const isValue = /^(?:[eE]?'|\$.*\$$)/.test(text);
    if (text !== " " || !shown.endsWith(" ")) shown += isValue ? NO_VALUE : text;
    // After an unterminated quote, all the rest may be a literal.
    if (text === "'" || text === '"') break;
    if (shown.length > MAX_SHOWN_CHARACTERS) return `${shown.slice(0, MAX_SHOWN_CHARACTERS)}...`;
  }
  return shown.trim();
}

/** Removes the string constant that a PostgreSQL error quotes, as a syntax error does. */
export function errorWithoutValues(message: string): string {
  return message.replace(/(?<=\s)"(?:(?:[eE]|[uU]&)?'|\$\w*\$)[^]*/, `"${NO_VALUE}"`);
}

/** The first words of statements that cannot run in a transaction or would end it. `*` matches any one word. */
const REFUSED: readonly string[] = [
  "VACUUM",
  "CREATE DATABASE",
  "DROP DATABASE",
  "ALTER DATABASE * SET TABLESPACE",
  "CREATE TABLESPACE",
  "DROP TABLESPACE",
  "ALTER SYSTEM",
  "CREATE INDEX CONCURRENTLY",
  "CREATE UNIQUE INDEX CONCURRENTLY",
  "DROP INDEX CONCURRENTLY",
  "REINDEX DATABASE",
  "REINDEX SYSTEM",
  "REINDEX SCHEMA",
  "REINDEX * CONCURRENTLY",
  "REINDEX CONCURRENTLY",
  "CREATE SUBSCRIPTION",
  "DROP SUBSCRIPTION",
  "ALTER SUBSCRIPTION",
  "DISCARD",
  "BEGIN",
  "START",
  "COMMIT",
  "END",
  "ROLLBACK",
  "ABORT",
  "SAVEPOINT",
  "RELEASE",
  "PREPARE TRANSACTION",
  "LISTEN",
  "UNLISTEN",
];

function begins(words: readonly string[], pattern: string): boolean {
  return pattern.split(" ").every((part, i) => part === "*" ? words[i] !== undefined : words[i] === part);
}

/** Returns why statements can't be replicated; null if they can. */
export function whyNotReplicable(sql: string): string | null {
  const statements = statementWords(sql);
  if (statements.length === 0) return "There is no statement";
  for (const words of statements) {
    const pattern = REFUSED.find((one) => begins(words, one));
    if (pattern !== undefined) {
      const statement = pattern.replace(" * ", " … ");
      return `${statement} can't run in a transaction that pgraft controls; run it on the primary itself`;
    }
    if (words[0] === "CLUSTER" && words.length === 1) {
      return "CLUSTER of all tables can't run in a transaction; name one";
    }
    if (words[0] === "ALTER" && words.includes("CONCURRENTLY")) {
      return "DETACH PARTITION CONCURRENTLY can't run in a transaction";
    }
    if (words[0] === "COPY" && words.includes("STDIN")) return "COPY FROM STDIN has no input here; use INSERT";
  }
  return null;
}
