/**
 * A minimal SQL lexer for `pgraft ctl sql`, which must know where a statement ends and whether it is a COPY. It
 * understands only quoting and comments.
 *
 * @module
 */

/** The characters that may begin an identifier. */
const LETTER = String.raw`A-Za-z_\u0080-\uffff`;

/** Matches one token. The first alternative that matches counts. */
const LEXEME = new RegExp(
  [
    String.raw`(\s+|--[^\n]*)`, // white space or a line comment, captured
    String.raw`/\*`, // the start of a block comment
    String.raw`[eE]'(?:[^'\\]|\\[^]|'')*'`, // an escape string
    `'(?:[^']|'')*'`, // a string
    `"(?:[^"]|"")*"`, // a quoted identifier
    String.raw`(\$(?:[${LETTER}][${LETTER}\d]*)?\$)`, // the delimiter of a dollar-quoted string, captured
    String.raw`[${LETTER}][${LETTER}\d$]*`, // a keyword or an identifier
    "[^]", // any other character, including a quote that is never closed
  ].join("|"),
  "y",
);

/** Returns the offset after a block comment whose body begins at `start`. Block comments nest. */
function endOfComment(sql: string, start: number): number {
  let depth = 1;
  let offset = start;
  while (depth > 0 && offset < sql.length) {
    if (sql.startsWith("/*", offset)) {
      depth += 1;
      offset += 2;
    } else if (sql.startsWith("*/", offset)) {
      depth -= 1;
      offset += 2;
    } else offset += 1;
  }
  return offset;
}

/** Yields the tokens, without white space and comments. A dollar-quoted string yields only its delimiter. */
function* lexemes(sql: string): Generator<string> {
  let offset = 0;
  while (offset < sql.length) {
    LEXEME.lastIndex = offset;
    const match = LEXEME.exec(sql);
    if (!match) return;
    offset = LEXEME.lastIndex;
    const [text, space, dollarTag] = match;
    if (dollarTag !== undefined) {
      const end = sql.indexOf(dollarTag, offset);
      offset = end < 0 ? sql.length : end + dollarTag.length;
    }
    if (text === "/*") offset = endOfComment(sql, offset);
    else if (space === undefined) yield text;
  }
}

/** Whether a text may COPY from or to the client. It errs towards yes: STDIN or STDOUT may be anywhere. */
export function copiesWithClient(sql: string): boolean {
  const tokens = [...lexemes(sql)];
  const firstWords = tokens.filter((_, index) => index === 0 || tokens[index - 1] === ";");
  return firstWords.some((text) => /^copy$/i.test(text)) && tokens.some((text) => /^std(?:in|out)$/i.test(text));
}

/** Whether a text ends with a semicolon outside of quotes and comments. */
export function endsWithSemicolon(sql: string): boolean {
  const tokens = [...lexemes(sql)];
  const hasUnclosedQuote = tokens.some((text) => text === "'" || text === '"');
  return tokens.at(-1) === ";" && !hasUnclosedQuote;
}
