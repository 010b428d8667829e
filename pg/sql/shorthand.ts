/**
 * Expands the shorthand in which functions.ts and views.ts list the extension's objects into full definitions.
 *
 * @module
 */
import { splitCommaList } from "../../base/mod.ts";
import type { SqlAccess, SqlField, SqlFunction, SqlReturns, SqlTopic, SqlType } from "./definitions.ts";

/** The default timeout of a call. It allows for a leader election. */
const DEFAULT_WAIT_MS = 10_000;

/** The short definition of a SQL function. */
interface FunctionShorthand {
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
 * import { parseSqlFields } from "./shorthand.ts";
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

function returnsOf(returns: FunctionShorthand["returns"]): SqlReturns {
  if (typeof returns === "object") return { kind: "rows", columns: parseSqlFields(returns.rows) };
  return returns === "nothing" ? { kind: "nothing" } : { kind: "value", type: returns };
}

/** Expands the short definitions of the functions of one topic. */
export function defineSqlFunctions(topic: SqlTopic, functions: readonly FunctionShorthand[]): SqlFunction[] {
  return functions.map((shorthand) => {
    const declared = declareSqlFunction(topic, shorthand);
    return {
      ...declared,
      implementation: {
        kind: "call",
        operation: shorthand.operation ?? shorthand.name,
        waitMs: shorthand.waitMs ?? DEFAULT_WAIT_MS,
        changes: declared.audit !== "none",
      },
    };
  });
}

/** Expands a short definition, without the implementation. */
export function declareSqlFunction(topic: SqlTopic, shorthand: FunctionShorthand): Omit<SqlFunction, "implementation"> {
  return {
    name: shorthand.name,
    topic,
    arguments: parseSqlFields(shorthand.takes ?? ""),
    returns: returnsOf(shorthand.returns),
    audit: shorthand.audit ?? (shorthand.access === "admin" ? "control" : "none"),
    access: shorthand.access ?? "monitor",
    doc: shorthand.doc,
  };
}
