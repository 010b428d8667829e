import { normalizeStatements } from "./sql_statements.ts";

const NAME = String
  .raw`(?:"(?:[^"]|"")*"|[A-Za-z_\u0080-\uffff][\w$\u0080-\uffff]*)`;

/** Longer SQL is not parsed: a view shows a thousand operations at once. */
const MAX_CHARACTERS = 4096;

/** The statement prefixes that precede the name of the target table. */
const HEADS: readonly string[] = [
  "create (?:(?:global|local) )?(?:(?:temp|temporary|unlogged|foreign) )?table (?:if not exists )?",
  "alter (?:foreign )?table (?:if exists )?(?:only )?",
  "drop (?:foreign )?table (?:if exists )?",
  `create (?:unique )?index (?:(?:if not exists )?${NAME} )?on (?:only )?`,
  "truncate (?:table )?(?:only )?",
  "(?:insert|merge) into (?:only )?",
  "update (?:only )?",
  "delete from (?:only )?",
];

/** Matches the table name, but neither a keyword before it nor the first name of a list. */
const TARGET = new RegExp(
  `^(?:${HEADS.join("|")})(?!(?:if|only|table) )` +
    String
      .raw`(${NAME}(?: ?\. ?${NAME})*)(?! ?[\w$."\u0080-\uffff]*,)(?![\w$"\u0080-\uffff]| ?\.)`,
  "i",
);

/**
 * Finds the table that statements change.
 *
 * @param sql One or more statements.
 * @returns The name, case-folded as in PostgreSQL; null if a statement has no recognizable table, there are several
 * tables, or the SQL is too long.
 *
 * @example Usage
 * ```ts
 * import { targetTableOf } from "./target_table.ts";
 *
 * const target = targetTableOf('create table if not exists App."Things" (n int)');
 * if (target !== 'app."Things"') throw new Error("The table was expected");
 * ```
 */
export function targetTableOf(sql: string): string | null {
  if (sql.length > MAX_CHARACTERS) return null;
  const targets = new Set(normalizeStatements(sql).map(targetOf));
  const [target = null] = targets;
  return targets.size === 1 ? target : null;
}

function targetOf(statement: string): string | null {
  const name = TARGET.exec(statement)?.[1];
  if (name === undefined) return null;
  return name.replaceAll(
    /("(?:[^"]|"")*")|([^"]+)/g,
    (_, quoted, plain) => quoted ?? plain.replaceAll(" ", "").toLowerCase(),
  );
}
