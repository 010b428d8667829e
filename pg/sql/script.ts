import { quoteIdentifier, quoteLiteral } from "../../base/mod.ts";
import {
  callSql,
  dblinkSql,
  OWNERSHIP_CHECK_SQL,
  ROLES_SQL,
  versionSql,
} from "./base_sql.ts";
import { executeSql } from "./execute_sql.ts";
import { SQL_FUNCTIONS } from "./functions.ts";
import {
  EXTENSION_VERSION,
  type SqlField,
  type SqlFunction,
  type SqlView,
} from "./types.ts";
import { SQL_VIEWS } from "./views.ts";

/** A file of the extension. */
export interface ExtensionFile {
  readonly name: string;
  readonly text: string;
}

/** An extension uses `CREATE`, so that it cannot take over existing objects. Plain SQL uses `CREATE OR REPLACE`. */
type Create = "CREATE" | "CREATE OR REPLACE";

const PINNED = "SET search_path = pg_catalog, pg_temp";

function columnsOf(columns: readonly SqlField[]): string {
  return columns.map(({ name, type }) => `${quoteIdentifier(name)} ${type}`)
    .join(
      ", ",
    );
}

function argumentsOf(row: SqlFunction): string {
  return row.arguments.map((field) =>
    `${quoteIdentifier(field.name)} ${field.type}${
      field.default === undefined ? "" : ` DEFAULT ${field.default}`
    }`
  ).join(", ");
}

function returnsOf({ returns }: SqlFunction): string {
  switch (returns.kind) {
    case "value":
      return returns.type;
    case "rows":
      return `TABLE (${columnsOf(returns.columns)})`;
    case "nothing":
      return "void";
  }
}

/** Returns a function's name and argument types, as GRANT needs them. */
export function signatureOf(
  row: Pick<SqlFunction, "name" | "arguments">,
): string {
  return `${row.name}(${row.arguments.map(({ type }) => type).join(", ")})`;
}

function callOf(
  operation: string,
  args: readonly SqlField[],
  { waitMs, changes }: { readonly waitMs: number; readonly changes: boolean },
): string {
  const list = args.map(({ name }) => quoteIdentifier(name)).join(", ");
  return `pgraft._call('${operation}', json_build_array(${list}), ${waitMs}, ${changes})`;
}

function rowsFrom(call: string, columns: readonly SqlField[]): string {
  return `RETURN QUERY SELECT r.* FROM json_to_recordset(${call} -> 'rows') AS r(${
    columnsOf(columns)
  });`;
}

function bodyOf(row: SqlFunction): string {
  const { implementation, returns } = row;
  if (implementation.kind === "body") return implementation.body;
  if (implementation.kind === "refuse") {
    return `RAISE EXCEPTION ${
      quoteLiteral(implementation.why)
    } USING ERRCODE = 'feature_not_supported', HINT = ${
      quoteLiteral(implementation.instead)
    };`;
  }
  const call = callOf(implementation.operation, row.arguments, implementation);
  switch (returns.kind) {
    case "value":
      return `RETURN (${call} ->> 'value')::${returns.type};`;
    case "rows":
      return rowsFrom(call, returns.columns);
    case "nothing":
      return `PERFORM ${call};`;
  }
}

/** A function with a custom body runs with the caller's privileges. */
function securityOf({ implementation }: SqlFunction): string {
  return `SECURITY ${
    implementation.kind === "body" ? "INVOKER" : "DEFINER"
  } ${PINNED}`;
}

function grantsOf(name: string, access: SqlFunction["access"]): string {
  return [
    `REVOKE ALL ON FUNCTION ${name} FROM PUBLIC;`,
    `GRANT EXECUTE ON FUNCTION ${name} TO pgraft_${access};`,
  ].join("\n");
}

function functionSql(create: Create, row: SqlFunction): string {
  const signature = signatureOf(row);
  const numbers = row.arguments.map((_, i) => `$${i + 1}`).join(", ");
  const wrapped = row.returns.kind === "rows"
    ? `SELECT * FROM pgraft.${row.name}(${numbers})`
    : `SELECT pgraft.${row.name}(${numbers})`;
  return [
    `${create} FUNCTION pgraft.${row.name}(${argumentsOf(row)})`,
    `RETURNS ${returnsOf(row)} LANGUAGE plpgsql VOLATILE ${
      securityOf(row)
    } AS $pgraft$`,
    "BEGIN",
    `  ${bodyOf(row)}`,
    "END",
    "$pgraft$;",
    `COMMENT ON FUNCTION pgraft.${signature} IS ${quoteLiteral(row.doc)};`,
    grantsOf(`pgraft.${signature}`, row.access),
    `${create} FUNCTION public.${row.name}(${argumentsOf(row)})`,
    `RETURNS ${
      returnsOf(row)
    } LANGUAGE sql VOLATILE AS $pgraft$${wrapped}$pgraft$;`,
    grantsOf(`public.${signature}`, row.access),
  ].join("\n");
}

/** The timeout of a view's call to the agent. */
const VIEW_WAIT_MS = 10_000;

function viewSql(create: Create, view: SqlView): string {
  const { schema, name, columns, operation } = view;
  const from = `pgraft._view_${name}()`;
  const call = callOf(operation, [], { waitMs: VIEW_WAIT_MS, changes: false });
  return [
    `${create} FUNCTION ${from} RETURNS TABLE (${columnsOf(columns)})`,
    `LANGUAGE plpgsql VOLATILE SECURITY DEFINER ${PINNED} AS $pgraft$`,
    "BEGIN",
    `  ${rowsFrom(call, columns)}`,
    "END",
    "$pgraft$;",
    grantsOf(from, view.access),
    `${create} VIEW ${schema}.${name} AS SELECT * FROM ${from};`,
    `COMMENT ON VIEW ${schema}.${name} IS ${quoteLiteral(view.doc)};`,
    `GRANT SELECT ON ${schema}.${name} TO pgraft_${view.access};`,
  ].join("\n");
}

function partsOf(create: Create): string[] {
  return [
    OWNERSHIP_CHECK_SQL,
    ROLES_SQL,
    "GRANT USAGE ON SCHEMA pgraft TO pgraft_monitor;",
    dblinkSql(create),
    callSql(create),
    executeSql(create),
    versionSql(create, EXTENSION_VERSION),
    ...SQL_FUNCTIONS.map((row) => functionSql(create, row)),
    ...SQL_VIEWS.map((view) => viewSql(create, view)),
    `DO $pgraft$ BEGIN
  EXECUTE (SELECT pg_catalog.string_agg(pg_catalog.format('REVOKE ALL ON FUNCTION %s FROM PUBLIC', oid::pg_catalog.regprocedure), '; ')
    FROM pg_catalog.pg_proc WHERE pronamespace = 'pgraft'::pg_catalog.regnamespace AND proname ~ '^_');
END $pgraft$;`,
  ];
}

const HEAD =
  "-- Written by pgraft from its table of functions, and written anew when it is not the same.";

/** The control file and the script. */
export function extensionFiles(): ExtensionFile[] {
  const control = [
    "# Written by pgraft.",
    "comment = 'The node, its cluster and its failover, from SQL'",
    `default_version = '${EXTENSION_VERSION}'`,
    "relocatable = false",
    "schema = pgraft",
    "superuser = true",
    "",
  ].join("\n");
  const guard =
    '\\echo Use "CREATE EXTENSION pgraft" to load this file. \\quit';
  const script = [HEAD, guard, ...partsOf("CREATE"), ""].join("\n\n");
  return [
    { name: "pgraft.control", text: control },
    { name: `pgraft--${EXTENSION_VERSION}.sql`, text: script },
  ];
}

/** Returns the same as one idempotent script, for a server whose extension directory is not writable. */
export function plainSql(): string {
  return [
    "-- The same as CREATE EXTENSION pgraft, without an extension. Run it as a superuser, in one transaction.",
    "SET search_path = pg_catalog, pg_temp;",
    "CREATE SCHEMA IF NOT EXISTS pgraft;",
    ...partsOf("CREATE OR REPLACE"),
    // Check again: an object that another user created meanwhile was replaced, but keeps its owner.
    OWNERSHIP_CHECK_SQL,
    "",
  ].join("\n\n");
}
