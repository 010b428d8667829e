/** An SQL token. */
interface Lexeme {
  readonly kind: "word" | "space" | "end" | "other";
  readonly text: string;
}

/** White space, comments, quoted texts and names, words, and single characters. */
const LEXEME =
  /\s+|--[^\n]*|(\/\*)|([eE]'(?:[^'\\]|\\[^]|'')*')|('(?:[^']|'')*')|("(?:[^"]|"")*")|(\$(?:[A-Za-z_\u0080-\uffff][\w\u0080-\uffff]*)?\$)|([A-Za-z_\u0080-\uffff][\w$\u0080-\uffff]*)|([^])/y;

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

/** Whether a text has a COPY from or to the client. */
export function copiesWithClient(sql: string): boolean {
  const all = [...lexemes(sql)].filter(({ kind }) => kind !== "space");
  const firstWords = all.filter((_, at) => at === 0 || all[at - 1]?.kind === "end");
  return firstWords.some(({ text }) => /^copy$/i.test(text)) && all.some(({ text }) => /^std(?:in|out)$/i.test(text));
}

/** Whether a text ends with a semicolon outside of quotes and comments. */
export function endsWithSemicolon(sql: string): boolean {
  const all = [...lexemes(sql)].filter(({ kind }) => kind !== "space");
  return all.at(-1)?.kind === "end" && !all.some(({ text }) => text === "'" || text === '"');
}
