/** White space, comments, quoted texts and names, words, and single characters. */
const LEXEME =
  /(\s+|--[^\n]*)|\/\*|[eE]'(?:[^'\\]|\\[^]|'')*'|'(?:[^']|'')*'|"(?:[^"]|"")*"|(\$(?:[A-Za-z_\u0080-\uffff][\w\u0080-\uffff]*)?\$)|[A-Za-z_\u0080-\uffff][\w$\u0080-\uffff]*|[^]/y;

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

/** Skips white space and comments. A dollar-quoted string yields only its delimiter. */
function* lexemes(sql: string): Generator<string> {
  let at = 0;
  while (at < sql.length) {
    LEXEME.lastIndex = at;
    const match = LEXEME.exec(sql);
    if (!match) return;
    at = LEXEME.lastIndex;
    const [text, space, dollar] = match;
    if (dollar !== undefined) {
      const end = sql.indexOf(dollar, at);
      at = end < 0 ? sql.length : end + dollar.length;
    }
    if (text === "/*") at = endOfComment(sql, at);
    else if (space === undefined) yield text;
  }
}

/** Whether a text has a COPY from or to the client. */
export function copiesWithClient(sql: string): boolean {
  const all = [...lexemes(sql)];
  const firstWords = all.filter((_, at) => at === 0 || all[at - 1] === ";");
  return firstWords.some((text) => /^copy$/i.test(text)) && all.some((text) => /^std(?:in|out)$/i.test(text));
}

/** Whether a text ends with a semicolon outside of quotes and comments. */
export function endsWithSemicolon(sql: string): boolean {
  const all = [...lexemes(sql)];
  return all.at(-1) === ";" && !all.some((text) => text === "'" || text === '"');
}
