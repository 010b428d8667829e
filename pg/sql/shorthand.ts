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
  /** The arguments, each as `name type` or `name type = default`, separated by commas. None if omitted. */
  readonly takes?: string;
  /** A type, `nothing`, or columns in the form of `takes`. */
  readonly returns: SqlType | "nothing" | { readonly rows: string };
  /** @default {"monitor"} */
  readonly access?: SqlAccess;
  /**
   * Defaults to "control" with admin access, and otherwise to "none". Any value but "none" also marks the call as
   * changing state, so a read-only admin function should set "none".
   */
  readonly audit?: SqlFunction["audit"];
  /** The agent's operation that implements the function. Defaults to `name`; an alias sets it. */
  readonly operation?: string;
  /** The timeout of the call. Defaults to {@linkcode DEFAULT_WAIT_MS}. */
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
 * @param text Such as `id integer, port integer = 5432`. A default must not contain `,` or `=`.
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
  return splitCommaList(text).filter((part) => part !== "").map(parseSqlField);
}

function parseSqlField(part: string): SqlField {
  const [declared = "", defaultValue] = part.split("=").map((side) => side.trim());
  // Split at the first space only, because of "double precision".
  const space = declared.indexOf(" ");
  const name = declared.slice(0, space);
  const type = declared.slice(space + 1).trim();
  if (!isType(type)) throw new TypeError(`"${part}" has no known type`);
  return defaultValue === undefined ? { name, type } : { name, type, default: defaultValue };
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
