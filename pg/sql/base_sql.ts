import { BRIDGE_PORTS, NOT_ADMITTED_HINT } from "./sql_socket.ts";

/** The SQL that precedes the generated functions: the roles, and the call to the node's agent. */

/** Creates missing roles. They belong to the server, not to the extension. */
export const ROLES_SQL = `DO $pgraft$
BEGIN
  IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = 'pgraft_monitor') THEN
    CREATE ROLE pgraft_monitor NOLOGIN;
  END IF;
  IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = 'pgraft_admin') THEN
    CREATE ROLE pgraft_admin NOLOGIN;
  END IF;
  IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = 'pgraft_executor') THEN
    CREATE ROLE pgraft_executor NOLOGIN;
  END IF;
  GRANT pgraft_monitor TO pgraft_admin;
END
$pgraft$;`;

/**
 * Refuses to install if a non-superuser owns a pgraft object or can create one. That user could later replace the
 * object with code that runs with the caller's privileges.
 */
export const OWNERSHIP_CHECK_SQL = `DO $pgraft$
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

/** The functions used from dblink's library: symbol, arguments and result type. */
const DBLINK = [
  ["dblink_connect", "text, text", "text"],
  ["dblink_disconnect", "text", "text"],
  ["dblink_send_query", "text, text", "integer"],
  ["dblink_is_busy", "text", "integer"],
  ["dblink_error_message", "text", "text"],
  ["dblink_get_connections", "", "text[]"],
  [
    "dblink_get_notify",
    "text, OUT channel text, OUT pid integer, OUT payload text",
    "SETOF record",
  ],
  ["dblink_get_result", "text", "SETOF record"],
] as const;

/** Declares the dblink functions as private functions. If the library is missing, the error names its package. */
export function dblinkSql(create: string): string {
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
export function versionSql(create: string, version: string): string {
  return `${create} FUNCTION pgraft._schema_version() RETURNS text
LANGUAGE sql IMMUTABLE AS $$SELECT '${version}'::text$$;`;
}

/** Matches libpq's error when nothing listens, and the bridge's hint when it refuses a connection. */
const NOTHING_HAPPENED =
  `Is the server running locally|HINT:  ${NOT_ADMITTED_HINT}`;

/** The maximum length of a hex-encoded call that is sent in the startup packet. */
const MAX_STARTUP_CALL_LENGTH = 60_000;

/**
 * Defines the function that calls the bridge of the local agent. Only its owner may execute it. A session cannot
 * change the target: the address comes from settings that are fixed on the server's command line.
 *
 * A short call is sent in libpq's `options`. The agent completes the startup when it has the result, and sends the
 * result as a notification. So the call takes one round trip and needs no polling: `pg_sleep` takes at least 2 ms,
 * and busy polling takes a CPU from the agents. For a slow call the agent completes the startup first, and the
 * function requests the result. Up to PostgreSQL 16 a dblink wait cannot be interrupted, so the function then polls.
 *
 * If a connection that carried a change fails, the change may have been applied, unless nothing listened or the
 * bridge refused the connection. Both cases are recognized by their unique error texts.
 */
export function callSql(create: string): string {
  const [port, other] = BRIDGE_PORTS;
  return `${create} FUNCTION pgraft._call(operation text, arguments json, wait_ms integer, changes boolean)
RETURNS json LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $pgraft$
DECLARE
  line CONSTANT text := 'pgraft bridge';
  deadline CONSTANT timestamptz := clock_timestamp() + wait_ms * interval '1 ms';
  call CONSTANT text := encode(convert_to(json_build_object('operation', operation, 'arguments', arguments)::text, 'UTF8'), 'hex');
  is_short CONSTANT boolean := length(call) <= ${MAX_STARTUP_CALL_LENGTH};
  place text;
  is_in boolean := false;
  may_have_begun boolean := false;
  looks integer := 0;
  answer text;
  why text;
BEGIN
  IF current_setting('hba_file') <> current_setting('data_directory') || '/pgraft_hba.conf' THEN
    RAISE EXCEPTION 'This server was not started by pgraft: there is no agent that answers for it'
      USING ERRCODE = 'object_not_in_prerequisite_state', HINT = 'Let pgraft serve start it.';
  END IF;
  place := format('host=%s port=%s user=pgraft dbname=pgraft connect_timeout=2',
    '''' || regexp_replace(btrim(split_part(current_setting('unix_socket_directories'), ',', 1), ' "'),
      '([\\\\''])', '\\\\\\1', 'g') || '''',
    CASE current_setting('port') WHEN '${port}' THEN '${other}' ELSE '${port}' END);
  IF is_short THEN
    may_have_begun := changes;
    PERFORM pgraft._dblink_connect(line, place || ' options=' || call);
    SELECT n.payload INTO answer FROM pgraft._dblink_get_notify(line) AS n;
  ELSE
    PERFORM pgraft._dblink_connect(line, place);
  END IF;
  is_in := true;
  IF answer IS NULL THEN
    PERFORM pgraft._dblink_send_query(line, CASE WHEN is_short THEN 'ANSWER' ELSE 'CALL ' || call END);
    WHILE pgraft._dblink_is_busy(line) = 1 LOOP
      looks := looks + 1;
      CONTINUE WHEN looks < 100;
      IF pgraft._dblink_error_message(line) <> 'OK' OR clock_timestamp() > deadline THEN
        RAISE EXCEPTION 'The pgraft agent of this node has not answered %', operation
          USING ERRCODE = CASE WHEN changes THEN '40003' ELSE '08006' END,
            HINT = CASE WHEN changes THEN 'It may have happened, or may happen yet: look before you repeat it.'
              ELSE 'Look at the agent''s log.' END;
      END IF;
      PERFORM pg_sleep(CASE WHEN looks < 200 THEN 0.001 ELSE 0.01 END);
    END LOOP;
    SELECT t.answer INTO answer FROM pgraft._dblink_get_result(line) AS t(answer text);
  END IF;
  PERFORM pgraft._dblink_disconnect(line);
  RETURN answer::json;
EXCEPTION WHEN query_canceled OR OTHERS THEN
  GET STACKED DIAGNOSTICS why = PG_EXCEPTION_DETAIL;
  IF line = ANY (pgraft._dblink_get_connections()) THEN
    PERFORM pgraft._dblink_disconnect(line);
  END IF;
  IF is_in OR sqlstate <> '08001' THEN
    RAISE;
  ELSIF may_have_begun AND why !~ '${NOTHING_HAPPENED}' THEN
    RAISE EXCEPTION 'The pgraft agent of this node has not answered %', operation
      USING ERRCODE = '40003', DETAIL = why,
        HINT = 'It may have happened, or may happen yet: look before you repeat it.';
  END IF;
  RAISE EXCEPTION 'The pgraft agent of this node does not answer'
    USING ERRCODE = '08001', DETAIL = why,
      HINT = 'Is pgraft serve running on this machine? Look at its log.';
END
$pgraft$;`;
}
