import { quoteIdentifier, quoteLiteral } from "../../base/mod.ts";
import { BRIDGE_PORTS, SQL_FUNCTIONS } from "./functions.ts";
import { EXTENSION_VERSION, type SqlField, type SqlFunction, type SqlView } from "./rows.ts";
import { SQL_VIEWS } from "./views.ts";

const PINNED = "SET search_path = pg_catalog, pg_temp";
/** The timeout of a view's call to the agent. */
const VIEW_WAIT_MS = 10_000;
const HEAD = "-- Written by pgraft from its table of functions, and written anew when it is not the same.";

interface ExtensionFile {
  readonly name: string;
  readonly text: string;
}

/** An extension uses `CREATE`, so that it cannot take over existing objects. Plain SQL uses `CREATE OR REPLACE`. */
type Create = "CREATE" | "CREATE OR REPLACE";

function columnsOf(columns: readonly SqlField[]): string {
  return columns.map(({ name, type }) => `${quoteIdentifier(name)} ${type}`).join(", ");
}

function argumentsOf(row: SqlFunction): string {
  return row.arguments.map((field) =>
    `${quoteIdentifier(field.name)} ${field.type}${field.default === undefined ? "" : ` DEFAULT ${field.default}`}`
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
export function signatureOf(row: Pick<SqlFunction, "name" | "arguments">): string {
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
  return `RETURN QUERY SELECT r.* FROM json_to_recordset(${call} -> 'rows') AS r(${columnsOf(columns)});`;
}

function bodyOf(row: SqlFunction): string {
  const { implementation, returns } = row;
  if (implementation.kind === "refuse") {
    return `RAISE EXCEPTION ${quoteLiteral(implementation.why)} USING ERRCODE = 'feature_not_supported', ` +
      `HINT = ${quoteLiteral(implementation.instead)};`;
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

function grantsOf(name: string, access: SqlFunction["access"]): string {
  return [`REVOKE ALL ON FUNCTION ${name} FROM PUBLIC;`, `GRANT EXECUTE ON FUNCTION ${name} TO pgraft_${access};`].join(
    "\n",
  );
}

function functionSql(create: Create, row: SqlFunction): string {
  const numbers = row.arguments.map((_, i) => `$${i + 1}`).join(", ");
  const wrapped = row.returns.kind === "rows"
    ? `SELECT * FROM pgraft.${row.name}(${numbers})`
    : `SELECT pgraft.${row.name}(${numbers})`;
  return [
    `${create} FUNCTION pgraft.${row.name}(${argumentsOf(row)})`,
    `RETURNS ${returnsOf(row)} LANGUAGE plpgsql VOLATILE SECURITY DEFINER ${PINNED} AS $pgraft$`,
    "BEGIN",
    `  ${bodyOf(row)}`,
    "END",
    "$pgraft$;",
    `COMMENT ON FUNCTION pgraft.${signatureOf(row)} IS ${quoteLiteral(row.doc)};`,
    `${create} FUNCTION public.${row.name}(${argumentsOf(row)})`,
    `RETURNS ${returnsOf(row)} LANGUAGE sql VOLATILE AS $pgraft$${wrapped}$pgraft$;`,
  ].join("\n");
}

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
    `${create} VIEW ${schema}.${name} AS SELECT * FROM ${from};`,
    `COMMENT ON VIEW ${schema}.${name} IS ${quoteLiteral(view.doc)};`,
  ].join("\n");
}

function partsOf(create: Create): string[] {
  return [
    // CREATE EXTENSION puts the schema pgraft on the path, where its owner may have left an operator for the check.
    "SET LOCAL search_path = pg_catalog, pg_temp;",
    OWNERSHIP_CHECK_SQL,
    ROLES_SQL,
    dblinkSql(create),
    callSql(create),
    versionSql(create, EXTENSION_VERSION),
    ...SQL_FUNCTIONS.map((row) => functionSql(create, row)),
    ...SQL_VIEWS.map((view) => viewSql(create, view)),
    REVOKE_DEFAULTS_SQL,
    grantsSql(),
  ];
}

function grantsSql(): string {
  return [
    "GRANT USAGE ON SCHEMA pgraft TO pgraft_monitor;",
    ...SQL_FUNCTIONS.flatMap((row) =>
      ["pgraft", "public"].map((schema) => grantsOf(`${schema}.${signatureOf(row)}`, row.access))
    ),
    ...SQL_VIEWS.flatMap(({ schema, name, access }) => [
      grantsOf(`pgraft._view_${name}()`, access),
      `GRANT SELECT ON ${schema}.${name} TO pgraft_${access};`,
    ]),
  ].join("\n");
}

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
  const guard = '\\echo Use "CREATE EXTENSION pgraft" to load this file. \\quit';
  const script = [HEAD, guard, ...partsOf("CREATE"), ""].join("\n\n");
  return [{ name: "pgraft.control", text: control }, { name: `pgraft--${EXTENSION_VERSION}.sql`, text: script }];
}

/** Returns the extension as one idempotent script, for a server whose extension directory is not writable. */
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

/** The SQL that precedes the generated functions: the roles, and the call to the node's agent. */

/** Creates missing roles. They belong to the server, not to the extension. */
const ROLES_SQL = `DO $pgraft$
BEGIN
  IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = 'pgraft_monitor') THEN
    CREATE ROLE pgraft_monitor NOLOGIN;
  END IF;
  IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = 'pgraft_admin') THEN
    CREATE ROLE pgraft_admin NOLOGIN;
  END IF;
  GRANT pgraft_monitor TO pgraft_admin;
END
$pgraft$;`;

/**
 * Refuses to install if a non-superuser owns a pgraft object or can create one. That user could later replace the
 * object with code that runs with the caller's privileges.
 */
const OWNERSHIP_CHECK_SQL = `DO $pgraft$
DECLARE
  found record;
BEGIN
  SELECT t.what, coalesce(r.rolname, 'PUBLIC') AS who INTO found
    FROM (
      SELECT 'The schema pgraft' AS what, n.nspowner AS owner
        FROM pg_catalog.pg_namespace AS n WHERE n.nspname = 'pgraft'
      UNION ALL
      SELECT 'The right to create in the schema pgraft', a.grantee
        FROM pg_catalog.pg_namespace AS n, pg_catalog.aclexplode(n.nspacl) AS a
        WHERE n.nspname = 'pgraft' AND a.privilege_type = 'CREATE'
      UNION ALL
      SELECT pg_catalog.format('The function %s', p.oid::pg_catalog.regprocedure), p.proowner
        FROM pg_catalog.pg_proc AS p JOIN pg_catalog.pg_namespace AS n ON n.oid = p.pronamespace
        WHERE n.nspname = 'pgraft' OR (n.nspname = 'public' AND p.proname LIKE 'pgraft\\_%')
      UNION ALL
      SELECT pg_catalog.format('The relation %s', c.oid::pg_catalog.regclass), c.relowner
        FROM pg_catalog.pg_class AS c JOIN pg_catalog.pg_namespace AS n ON n.oid = c.relnamespace
        WHERE n.nspname = 'pgraft' OR (n.nspname = 'public' AND c.relname LIKE 'pgraft\\_%')
    ) AS t LEFT JOIN pg_catalog.pg_roles AS r ON r.oid = t.owner
    WHERE r.rolsuper IS NOT TRUE LIMIT 1;
  IF found.what IS NOT NULL THEN
    RAISE EXCEPTION '% belongs to %, who is no superuser, so pgraft installs nothing beside it: drop, rename or revoke it, and install again',
      found.what, found.who USING ERRCODE = 'insufficient_privilege';
  END IF;
END
$pgraft$;`;

/**
 * Takes back what PUBLIC and `ALTER DEFAULT PRIVILEGES` get of new objects. Whoever may call a private function
 * can act as a superuser. What is in `public` needs the functions in `pgraft`.
 */
const REVOKE_DEFAULTS_SQL = `DO $pgraft$
DECLARE
  who text;
BEGIN
  FOR who IN
    SELECT 'PUBLIC'
    UNION
    SELECT pg_catalog.quote_ident(r.rolname)
      FROM pg_catalog.pg_default_acl AS d, pg_catalog.aclexplode(d.defaclacl) AS a, pg_catalog.pg_roles AS r
      WHERE r.oid = a.grantee AND NOT r.rolsuper AND pg_catalog.pg_get_userbyid(d.defaclrole) = current_user
        AND d.defaclnamespace IN (0, 'pgraft'::pg_catalog.regnamespace)
  LOOP
    EXECUTE pg_catalog.format('REVOKE ALL ON ALL FUNCTIONS IN SCHEMA pgraft FROM %s', who);
    EXECUTE pg_catalog.format('REVOKE ALL ON ALL TABLES IN SCHEMA pgraft FROM %s', who);
  END LOOP;
END
$pgraft$;`;

/** The functions used from dblink's library: symbol, arguments and result type. */
const DBLINK = [
  ["dblink_connect", "text, text", "text"],
  ["dblink_disconnect", "text", "text"],
  ["dblink_send_query", "text, text", "integer"],
  ["dblink_is_busy", "text", "integer"],
  ["dblink_error_message", "text", "text"],
  ["dblink_get_connections", "", "text[]"],
  ["dblink_get_result", "text", "SETOF record"],
] as const;

/** Declares the dblink functions as private functions. If the library is missing, the error names its package. */
function dblinkSql(create: string): string {
  const statements = DBLINK.map(([name, takes, returns]) =>
    `  ${create} FUNCTION pgraft._${name}(${takes}) RETURNS ${returns}
    AS '$libdir/dblink', '${name}' LANGUAGE c VOLATILE;`
  );
  return `DO $pgraft$
BEGIN
${statements.join("\n")}
EXCEPTION WHEN undefined_file THEN
  RAISE EXCEPTION 'pgraft needs the library dblink, which this server does not have: install PostgreSQL''s contrib modules'
    USING ERRCODE = 'undefined_file',
      HINT = 'The package is called postgresql-contrib, or postgresql<version>-contrib.';
END
$pgraft$;`;
}

/** Defines a function that returns the installed version. It also works for a plain SQL installation. */
function versionSql(create: string, version: string): string {
  return `${create} FUNCTION pgraft._schema_version() RETURNS text
LANGUAGE sql IMMUTABLE AS $$SELECT '${version}'::text$$;`;
}

/**
 * Defines the function that calls the bridge of the local agent. Only its owner may execute it. A session cannot change
 * the target: the address comes from settings that are fixed on the server's command line.
 *
 * dblink first looks up the start of a connection string as the name of a foreign server, so it must be unpredictable.
 *
 * Up to PostgreSQL 16 a dblink wait cannot be interrupted, so the function polls for the result.
 *
 * A second cancel interrupts the handler and leaves the connection open, where the session can use it with the extension
 * dblink. So the login names the digest of the call, and the bridge takes no other on that connection.
 *
 * If the connection fails after the login, a change may have been applied. If it has ended before the query is sent,
 * dblink raises no error and returns no row.
 */
function callSql(create: string): string {
  const [port, other] = BRIDGE_PORTS;
  return `${create} FUNCTION pgraft._call(operation text, arguments json, wait_ms integer, changes boolean)
RETURNS json LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $pgraft$
DECLARE
  line CONSTANT text := 'pgraft bridge';
  deadline CONSTANT timestamptz := clock_timestamp() + wait_ms * interval '1 ms';
  call CONSTANT text := 'CALL ' || encode(convert_to(json_build_object('operation', operation, 'arguments', arguments)::text, 'UTF8'), 'hex');
  place text;
  is_in boolean := false;
  looks integer := 0;
  answer text;
  why text;
BEGIN
  IF current_setting('hba_file') <> current_setting('data_directory') || '/pgraft_hba.conf' THEN
    RAISE EXCEPTION 'This server was not started by pgraft: there is no agent that answers for it'
      USING ERRCODE = 'object_not_in_prerequisite_state', HINT = 'Let pgraft serve start it.';
  END IF;
  place := format('application_name=%s host=%s port=%s user=pgraft dbname=%s connect_timeout=2',
    gen_random_uuid(),
    '''' || regexp_replace(btrim(split_part(current_setting('unix_socket_directories'), ',', 1), ' "'),
      '([\\\\''])', '\\\\\\1', 'g') || '''',
    CASE current_setting('port') WHEN '${port}' THEN '${other}' ELSE '${port}' END,
    encode(sha256(convert_to(call, 'UTF8')), 'hex'));
  PERFORM pgraft._dblink_connect(line, place);
  is_in := true;
  PERFORM pgraft._dblink_send_query(line, call);
  WHILE pgraft._dblink_is_busy(line) = 1 LOOP
    looks := looks + 1;
    CONTINUE WHEN looks < 100;
    IF pgraft._dblink_error_message(line) <> 'OK' OR clock_timestamp() > deadline THEN
      RAISE connection_failure;
    END IF;
    PERFORM pg_sleep(CASE WHEN looks < 200 THEN 0.001 ELSE 0.01 END);
  END LOOP;
  SELECT t.answer INTO answer FROM pgraft._dblink_get_result(line) AS t(answer text);
  IF answer IS NULL THEN
    RAISE connection_failure;
  END IF;
  PERFORM pgraft._dblink_disconnect(line);
  RETURN answer::json;
EXCEPTION WHEN query_canceled OR OTHERS THEN
  GET STACKED DIAGNOSTICS why = PG_EXCEPTION_DETAIL;
  IF line = ANY (pgraft._dblink_get_connections()) THEN
    PERFORM pgraft._dblink_disconnect(line);
  END IF;
  IF sqlstate <> (CASE WHEN is_in THEN '08006' ELSE '08001' END) THEN
    RAISE;
  ELSIF is_in AND changes THEN
    RAISE EXCEPTION 'The pgraft agent of this node has not answered %', operation
      USING ERRCODE = '40003', DETAIL = why,
        HINT = 'It may have happened, or may happen yet: look before you repeat it.';
  ELSIF is_in THEN
    RAISE EXCEPTION 'The pgraft agent of this node has not answered %', operation
      USING ERRCODE = '08006', HINT = 'Look at the agent''s log.';
  END IF;
  RAISE EXCEPTION 'The pgraft agent of this node does not answer'
    USING ERRCODE = '08001', DETAIL = why,
      HINT = 'Is pgraft serve running on this machine? Look at its log.';
END
$pgraft$;`;
}
