import type {
  SqlAccess,
  SqlField,
  SqlFunction,
  SqlReturns,
  SqlTopic,
  SqlType,
} from "./types.ts";

/** The default timeout of a call. It allows for a leader election. */
const WAIT_MS = 10_000;

/** The short definition of a SQL function. */
export interface FunctionRow {
  readonly name: string;
  /** `name type`, or `name type = default`, with commas. */
  readonly takes?: string;
  /** A type, `nothing`, or columns in the form of `takes`. */
  readonly returns: SqlType | "nothing" | { readonly rows: string };
  /** @default {"monitor"} */
  readonly access?: SqlAccess;
  /** @default {"control" with admin access, else "none"} */
  readonly audit?: SqlFunction["audit"];
  /** @default {the name} */
  readonly operation?: string;
  /** @default {10 s} */
  readonly waitMs?: number;
  readonly doc: string;
}

const TYPES: ReadonlySet<string> = new Set<SqlType>([
  "boolean",
  "integer",
  "bigint",
  "double precision",
  "text",
  "jsonb",
  "timestamptz",
]);

function isType(text: string): text is SqlType {
  return TYPES.has(text);
}

/**
 * Parses a list of arguments or columns.
 *
 * @param text Such as `id integer, port integer = 5432`.
 * @returns The fields.
 * @throws {TypeError} When a type is unknown.
 *
 * @example Usage
 * ```ts
 * import { parseSqlFields } from "./rows.ts";
 *
 * const [id] = parseSqlFields("id integer");
 * if (id?.type !== "integer") throw new Error("It is a number");
 * ```
 */
export function parseSqlFields(text: string): SqlField[] {
  return text.split(",").map((part) => part.trim()).filter((part) =>
    part !== ""
  ).map((part) => {
    const [declared = "", fallback] = part.split("=").map((one) => one.trim());
    const at = declared.indexOf(" ");
    const name = declared.slice(0, at);
    const type = declared.slice(at + 1).trim();
    if (!isType(type)) throw new TypeError(`"${part}" has no known type`);
    return fallback === undefined
      ? { name, type }
      : { name, type, default: fallback };
  });
}

function returnsOf(returns: FunctionRow["returns"]): SqlReturns {
  if (typeof returns === "object") {
    return { kind: "rows", columns: parseSqlFields(returns.rows) };
  }
  return returns === "nothing"
    ? { kind: "nothing" }
    : { kind: "value", type: returns };
}

/** Expands the short definitions of the functions of one topic. */
export function defineSqlFunctions(
  topic: SqlTopic,
  rows: readonly FunctionRow[],
): SqlFunction[] {
  return rows.map((row) => {
    const declared = declareSqlFunction(topic, row);
    return {
      ...declared,
      implementation: {
        kind: "call",
        operation: row.operation ?? row.name,
        waitMs: row.waitMs ?? WAIT_MS,
        changes: declared.audit !== "none",
      },
    };
  });
}

/** Expands a short definition, without the implementation. */
export function declareSqlFunction(
  topic: SqlTopic,
  row: FunctionRow,
): Omit<SqlFunction, "implementation"> {
  return {
    name: row.name,
    topic,
    arguments: parseSqlFields(row.takes ?? ""),
    returns: returnsOf(row.returns),
    audit: row.audit ?? (row.access === "admin" ? "control" : "none"),
    access: row.access ?? "monitor",
    doc: row.doc,
  };
}
