/**
 * The types that describe the extension's functions and views, and the expansion of the shorthand in which functions.ts
 * and views.ts list them.
 *
 * @module
 */
import { splitCommaList } from "../../base/mod.ts";

/** The default timeout of a call. It allows for a leader election. */
const DEFAULT_WAIT_MS = 10_000;
/** The version that `CREATE EXTENSION pgraft` installs. */
export const EXTENSION_VERSION = "2.0";

/** The short definition of a SQL function. */
interface FunctionRow {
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
 * @throws {TypeError} When a type is unknown.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { parseSqlFields } from "./definitions.ts";
 *
 * const [id] = parseSqlFields("id integer");
 * assertEquals(id?.type, "integer");
 * ```
 */
export function parseSqlFields(text: string): SqlField[] {
  return splitCommaList(text).filter((part) => part !== "").map((part) => {
    const [declared = "", defaultValue] = part.split("=").map((side) => side.trim());
    const space = declared.indexOf(" ");
    const name = declared.slice(0, space);
    const type = declared.slice(space + 1).trim();
    if (!isType(type)) throw new TypeError(`"${part}" has no known type`);
    return defaultValue === undefined ? { name, type } : { name, type, default: defaultValue };
  });
}

function returnsOf(returns: FunctionRow["returns"]): SqlReturns {
  if (typeof returns === "object") return { kind: "rows", columns: parseSqlFields(returns.rows) };
  return returns === "nothing" ? { kind: "nothing" } : { kind: "value", type: returns };
}

/** Expands the short definitions of the functions of one topic. */
export function defineSqlFunctions(topic: SqlTopic, rows: readonly FunctionRow[]): SqlFunction[] {
  return rows.map((row) => {
    const declared = declareSqlFunction(topic, row);
    return {
      ...declared,
      implementation: {
        kind: "call",
        operation: row.operation ?? row.name,
        waitMs: row.waitMs ?? DEFAULT_WAIT_MS,
        changes: declared.audit !== "none",
      },
    };
  });
}

/** Expands a short definition, without the implementation. */
export function declareSqlFunction(topic: SqlTopic, row: FunctionRow): Omit<SqlFunction, "implementation"> {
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

/** PostgreSQL's types that functions take and return. */
export type SqlType = "boolean" | "integer" | "bigint" | "double precision" | "text" | "jsonb" | "timestamptz";

/** An argument or a result column. */
export interface SqlField {
  readonly name: string;
  readonly type: SqlType;
  /** The default as a SQL expression. An argument without one is required. */
  readonly default?: string;
}

/** What a function returns. */
type SqlReturns =
  | { readonly kind: "value"; readonly type: SqlType }
  | { readonly kind: "rows"; readonly columns: readonly SqlField[] }
  /** PostgreSQL's `void`. */
  | { readonly kind: "nothing" };

/** The role that may call a function: `pgraft_monitor`, or only `pgraft_admin`. */
type SqlAccess = "monitor" | "admin";

/** The sections of the function reference. */
export type SqlTopic =
  | "Node and members"
  | "State"
  | "Log"
  | "Key-value store"
  | "Health and measurements"
  | "PostgreSQL's failover"
  | "Removed";

/** One row of the table of functions. */
export interface SqlFunction {
  readonly name: string;
  readonly topic: SqlTopic;
  readonly arguments: readonly SqlField[];
  readonly returns: SqlReturns;
  /** How the audit log records a call. */
  readonly audit: "control" | "data" | "none";
  readonly access: SqlAccess;
  /** The implementation. Functions that would bypass Raft only raise an error. */
  readonly implementation: SqlImplementation;
  /** One sentence for the reference, as Markdown. */
  readonly doc: string;
}

/** How a SQL function is implemented. */
type SqlImplementation =
  | {
    readonly kind: "call";
    /** The bridge's operation. */
    readonly operation: string;
    /** The timeout of the call. */
    readonly waitMs: number;
    /** Whether the call changes state. If so, a lost response leaves its outcome unknown. */
    readonly changes: boolean;
  }
  | {
    readonly kind: "refuse";
    /** The error message. */
    readonly why: string;
    /** The error's hint. */
    readonly instead: string;
  };

/** One row of the table of views. */
export interface SqlView {
  readonly schema: "pgraft" | "public";
  readonly name: string;
  readonly columns: readonly SqlField[];
  /** The bridge's operation that returns its rows. */
  readonly operation: string;
  readonly access: SqlAccess;
  readonly doc: string;
}
