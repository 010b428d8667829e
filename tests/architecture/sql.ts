import { isForTests, type RuleViolation } from "./arrows.ts";
import { NO_SQL_FOLDERS, SQL_FOLDERS, SQL_GRAMMAR } from "./rules.ts";
import { lineAt, type Source } from "./source.ts";

/** How a text begins that PostgreSQL is to run; a sentence begins with one capital. */
const SQL =
  /^\s*(?:select|insert into|update|delete from|do \$|SELECT|INSERT INTO|UPDATE|DELETE FROM|DO \$)(?=\s|\$)/;
/** A function that is looked up in the search path; behind `as` stands a name for columns. */
const CALL = /(?<![\w.$"]|\bas\s+)([a-z_]\w*)\s*\(/gi;
/** A type that is. */
const CAST = /::\s*([a-z_]\w*)(?![\w.])/gi;
/** A relation that is; `is distinct from` and `extract(epoch from …)` name none. */
const RELATION =
  /(?<!\b(?:distinct|epoch)\s+)\b(?:from|join|insert into|update)\s+([a-z_]\w*)(?![\w.(])/gi;
const VALUES = /'(?:[^']|'')*'/g;

/**
 * Finds SQL of the agent that leaves it to the search path whose function, type or relation it means. Sessions of
 * the agent fix that path; this is for the session that comes without.
 *
 * @param path The file's path inside the repository.
 * @param source The file.
 * @returns What is wrong with it.
 */
export function checkSql(path: string, source: Source): RuleViolation[] {
  const isIn = (folder: string): boolean => path.startsWith(`${folder}/`);
  if (
    isForTests(path) || !SQL_FOLDERS.some(isIn) || NO_SQL_FOLDERS.some(isIn)
  ) return [];
  return [...source.strings, ...source.templates].flatMap(([at, text]) =>
    SQL.test(text)
      ? withoutSchema(text).map((name) => ({
        path,
        line: lineAt(source.code, at),
        message: `SQL names no schema for ${name}`,
      }))
      : []
  );
}

function withoutSchema(sql: string): string[] {
  // What a block runs is looked at, a value is not.
  const text = sql.replaceAll(VALUES, "''");
  const names = [CALL, CAST, RELATION].flatMap((pattern) =>
    Array.from(text.matchAll(pattern), ([, name = ""]) => name.toLowerCase())
  );
  return [...new Set(names)].filter((name) => !SQL_GRAMMAR.has(name));
}
