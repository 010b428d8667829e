/**
 * Parses a table name on the command line by the rules of SQL.
 *
 * @module
 */
import { clipIdentifier, type ValueType } from "../../../base/mod.ts";
import type { TableName } from "../../../server/backup/restore/restored_catalog.ts";
import { valueType } from "../../framework/value_types.ts";

/** A quoted or an unquoted identifier. */
const IDENTIFIER = String.raw`"(?:[^"]|"")+"|[^".\s]+`;
const TABLE_PATTERN = new RegExp(`^(?:(${IDENTIFIER})\\.)?(${IDENTIFIER})$`);

/** A table, optionally qualified with its schema. */
export const TABLE_TYPE: ValueType<TableName> = valueType(
  "TABLE",
  `a table name in SQL syntax, such as orders, sales.orders or '"Open Orders"'`,
  (text) => {
    const [, schema, name] = TABLE_PATTERN.exec(text) ?? [];
    if (name === undefined) return null;
    return { schema: schema === undefined ? null : unquote(schema), name: unquote(name) };
  },
);

/**
 * Normalizes an identifier as PostgreSQL does: it folds an unquoted one to lower case, and truncates a long one.
 */
function unquote(identifier: string): string {
  return clipIdentifier(
    identifier.startsWith('"')
      ? identifier.slice(1, -1).replaceAll('""', '"')
      : identifier.replaceAll(/[A-Z]/g, (letter) => letter.toLowerCase()),
  );
}
