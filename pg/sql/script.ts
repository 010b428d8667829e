/**
 * Generates the extension's installation script from the tables of functions and views. Each function exists twice: as
 * a SECURITY DEFINER function in the schema `pgraft`, which calls the agent, and as a plain wrapper in `public`.
 *
 * @module
 */
import { quoteIdentifier, quoteLiteral } from "../../base/mod.ts";
import { callSql, type Create, dblinkSql } from "./bridge_call.ts";
import { SQL_FUNCTIONS } from "./functions.ts";
import { OWNERSHIP_CHECK_SQL, REVOKE_DEFAULTS_SQL, ROLES_SQL } from "./privileges.ts";
import { EXTENSION_VERSION, type SqlField, type SqlFunction, type SqlView } from "./definitions.ts";
import { SQL_VIEWS } from "./views.ts";

/** Keeps a caller's objects from shadowing the built-in ones in a SECURITY DEFINER function. */
const SAFE_SEARCH_PATH = "SET search_path = pg_catalog, pg_temp";
/** The timeout of a view's call to the agent. */
const VIEW_WAIT_MS = 10_000;
const HEADER = "-- Written by pgraft from its table of functions, and written anew when it is not the same.";

interface ExtensionFile {
  readonly name: string;
  readonly text: string;
}

function columnsOf(columns: readonly SqlField[]): string {
  return columns.map(({ name, type }) => `${quoteIdentifier(name)} ${type}`).join(", ");
}

function argumentsOf(definition: SqlFunction): string {
  return definition.arguments.map((field) => {
    const declaration = `${quoteIdentifier(field.name)} ${field.type}`;
    return field.default === undefined ? declaration : `${declaration} DEFAULT ${field.default}`;
  }).join(", ");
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
export function signatureOf(definition: Pick<SqlFunction, "name" | "arguments">): string {
  return `${definition.name}(${definition.arguments.map(({ type }) => type).join(", ")})`;
}

/** An expression that calls the agent. Its JSON result has the key `value` or `rows`. */
function callOf(
  operation: string,
  args: readonly SqlField[],
  { waitMs, changes }: { readonly waitMs: number; readonly changes: boolean },
): string {
  const list = args.map(({ name }) => quoteIdentifier(name)).join(", ");
  return `pgraft._call('${operation}', json_build_array(${list}), ${waitMs}, ${changes})`;
}

function rowsFrom(call: string, columns: readonly SqlField[]): string {
  return `RETURN QUERY SELECT r.* FROM json_to_recordset(${call} -> 'rows') AS r(${columnsOf(columns)});`;
}

function bodyOf(definition: SqlFunction): string {
  const { implementation, returns } = definition;
  if (implementation.kind === "refuse") {
    return `RAISE EXCEPTION ${quoteLiteral(implementation.why)} USING ERRCODE = 'feature_not_supported', ` +
      `HINT = ${quoteLiteral(implementation.instead)};`;
  }

  const call = callOf(implementation.operation, definition.arguments, implementation);
  switch (returns.kind) {
    case "value":
      return `RETURN (${call} ->> 'value')::${returns.type};`;
    case "rows":
      return rowsFrom(call, returns.columns);
    case "nothing":
      return `PERFORM ${call};`;
  }
}

function grantsOf(signature: string, access: SqlFunction["access"]): string {
  return `REVOKE ALL ON FUNCTION ${signature} FROM PUBLIC;\n` +
    `GRANT EXECUTE ON FUNCTION ${signature} TO pgraft_${access};`;
}

/** Defines a function and its wrapper. */
function functionSql(create: Create, definition: SqlFunction): string {
  const placeholders = definition.arguments.map((_, i) => `$${i + 1}`).join(", ");
  const wrapped = definition.returns.kind === "rows"
    ? `SELECT * FROM pgraft.${definition.name}(${placeholders})`
    : `SELECT pgraft.${definition.name}(${placeholders})`;
  return [
    `${create} FUNCTION pgraft.${definition.name}(${argumentsOf(definition)})`,
    `RETURNS ${returnsOf(definition)} LANGUAGE plpgsql VOLATILE SECURITY DEFINER ${SAFE_SEARCH_PATH} AS $pgraft$`,
    "BEGIN",
    `  ${bodyOf(definition)}`,
    "END",
    "$pgraft$;",
    `COMMENT ON FUNCTION pgraft.${signatureOf(definition)} IS ${quoteLiteral(definition.doc)};`,
    `${create} FUNCTION public.${definition.name}(${argumentsOf(definition)})`,
    `RETURNS ${returnsOf(definition)} LANGUAGE sql VOLATILE AS $pgraft$${wrapped}$pgraft$;`,
  ].join("\n");
}

/** Defines a view and the function that provides its rows. */
function viewSql(create: Create, view: SqlView): string {
  const { schema, name, columns, operation } = view;
  const rowFunction = `pgraft._view_${name}()`;
  const call = callOf(operation, [], { waitMs: VIEW_WAIT_MS, changes: false });
  return [
    `${create} FUNCTION ${rowFunction} RETURNS TABLE (${columnsOf(columns)})`,
    `LANGUAGE plpgsql VOLATILE SECURITY DEFINER ${SAFE_SEARCH_PATH} AS $pgraft$`,
    "BEGIN",
    `  ${rowsFrom(call, columns)}`,
    "END",
    "$pgraft$;",
    `${create} VIEW ${schema}.${name} AS SELECT * FROM ${rowFunction};`,
    `COMMENT ON VIEW ${schema}.${name} IS ${quoteLiteral(view.doc)};`,
  ].join("\n");
}

/**
 * The statements that the extension and the plain script share. The order matters: ownership is checked before anything
 * is created, and default privileges are revoked after the last object exists but before the grants.
 */
function installStatements(create: Create): string[] {
  return [
    // CREATE EXTENSION puts the schema pgraft on the search path. An untrusted owner of that schema could have defined
    // an operator there, which the ownership check would then run as a superuser.
    "SET LOCAL search_path = pg_catalog, pg_temp;",
    OWNERSHIP_CHECK_SQL,
    ROLES_SQL,
    dblinkSql(create),
    callSql(create),
    versionSql(create, EXTENSION_VERSION),
    ...SQL_FUNCTIONS.map((definition) => functionSql(create, definition)),
    ...SQL_VIEWS.map((view) => viewSql(create, view)),
    REVOKE_DEFAULTS_SQL,
    grantsSql(),
  ];
}

function grantsSql(): string {
  return [
    "GRANT USAGE ON SCHEMA pgraft TO pgraft_monitor;",
    ...SQL_FUNCTIONS.flatMap((definition) =>
      ["pgraft", "public"].map((schema) => grantsOf(`${schema}.${signatureOf(definition)}`, definition.access))
    ),
    ...SQL_VIEWS.flatMap(({ schema, name, access }) => [
      grantsOf(`pgraft._view_${name}()`, access),
      `GRANT SELECT ON ${schema}.${name} TO pgraft_${access};`,
    ]),
  ].join("\n");
}

/** The files that `CREATE EXTENSION pgraft` needs in PostgreSQL's extension directory. */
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
  const guard = '\\echo Use "CREATE EXTENSION pgraft" to load this file. \\quit';
  const script = [HEADER, guard, ...installStatements("CREATE"), ""].join("\n\n");
  return [{ name: "pgraft.control", text: control }, { name: `pgraft--${EXTENSION_VERSION}.sql`, text: script }];
}

/** Returns the extension as one idempotent script, for a server whose extension directory is not writable. */
export function plainSql(): string {
  return [
    "-- The same as CREATE EXTENSION pgraft, without an extension. Run it as a superuser, in one transaction.",
    "SET search_path = pg_catalog, pg_temp;",
    "CREATE SCHEMA IF NOT EXISTS pgraft;",
    ...installStatements("CREATE OR REPLACE"),
    // Check again: an object that another user created meanwhile was replaced, but keeps its owner.
    OWNERSHIP_CHECK_SQL,
    "",
  ].join("\n\n");
}

/** Defines a function that returns the installed version. It also works for a plain SQL installation. */
function versionSql(create: Create, version: string): string {
  return `${create} FUNCTION pgraft._schema_version() RETURNS text
LANGUAGE sql IMMUTABLE AS $$SELECT '${version}'::text$$;`;
}
