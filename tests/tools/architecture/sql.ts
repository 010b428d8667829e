import { isForTests, type RuleViolation } from "./arrows.ts";
import { NO_SQL_FOLDERS, SQL_FOLDERS, SQL_GRAMMAR } from "./rules.ts";
import { lineAt, type Source } from "./source.ts";

/** The start of an SQL statement. Only all-lowercase or all-uppercase keywords match, which excludes sentences. */
const SQL =
  /^\s*(?:select|insert into|update|delete from|do \$|SELECT|INSERT INTO|UPDATE|DELETE FROM|DO \$)(?=\s|\$)/;
/** An unqualified function call. A name after `as` is an alias with a column list. */
const CALL = /(?<![\w.$"]|\bas\s+)([a-z_]\w*)\s*\(/gi;
/** An unqualified type in a cast. */
const CAST = /::\s*([a-z_]\w*)(?![\w.])/gi;
/** An unqualified relation. Excludes `is distinct from` and `extract(epoch from …)`. */
const RELATION =
  /(?<!\b(?:distinct|epoch)\s+)\b(?:from|join|insert into|update)\s+([a-z_]\w*)(?![\w.(])/gi;
const VALUES = /'(?:[^']|'')*'/g;

/**
 * Finds functions, types and relations without a schema in the agent's SQL. The agent's sessions set `search_path`,
 * so this is a second defense for a session that does not.
 *
 * @param path The file's path inside the repository.
 * @param source The file.
 * @returns The violations.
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
  // Ignore string literals, but still check the bodies of DO blocks.
  const text = sql.replaceAll(VALUES, "''");
  const names = [CALL, CAST, RELATION].flatMap((pattern) =>
    Array.from(text.matchAll(pattern), ([, name = ""]) => name.toLowerCase())
  );
  return [...new Set(names)].filter((name) => !SQL_GRAMMAR.has(name));
}
