/**
 * The SQL with which the extension calls the local agent. The agent's "bridge" listens on a Unix socket and speaks
 * PostgreSQL's protocol, so the standard dblink library can serve as its client.
 *
 * @module
 */

/**
 * The bridge's socket is named after a port, like PostgreSQL's sockets. The second port is used if PostgreSQL listens
 * on the first.
 */
export const BRIDGE_PORTS = [7434, 7435] as const;

/**
 * Returns the port in the name of the bridge's socket, given PostgreSQL's port.
 *
 * @example Usage
 * ```ts
 * import { assertEquals } from "@std/assert";
 * import { bridgePort } from "./bridge_call.ts";
 *
 * assertEquals(bridgePort(5432), 7434);
 * assertEquals(bridgePort(7434), 7435);
 * ```
 */
export function bridgePort(port: number): number {
  const [first, second] = BRIDGE_PORTS;
  return port === first ? second : first;
}

/** An extension uses `CREATE`, so that it cannot take over existing objects. Plain SQL uses `CREATE OR REPLACE`. */
export type Create = "CREATE" | "CREATE OR REPLACE";

/** The functions used from dblink's library. */
const DBLINK = [
  { name: "dblink_connect", takes: "text, text", returns: "text" },
  { name: "dblink_disconnect", takes: "text", returns: "text" },
  { name: "dblink_send_query", takes: "text, text", returns: "integer" },
  { name: "dblink_is_busy", takes: "text", returns: "integer" },
  { name: "dblink_error_message", takes: "text", returns: "text" },
  { name: "dblink_get_connections", takes: "", returns: "text[]" },
  { name: "dblink_get_result", takes: "text", returns: "SETOF record" },
];

/** Declares the dblink functions as private functions. If the library is missing, the error names its package. */
export function dblinkSql(create: Create): string {
  const statements = DBLINK.map((
    { name, takes, returns },
  ) => `  ${create} FUNCTION pgraft._${name}(${takes}) RETURNS ${returns}
    AS '$libdir/dblink', '${name}' LANGUAGE c VOLATILE;`);
  return `DO $pgraft$
BEGIN
${statements.join("\n")}
EXCEPTION WHEN undefined_file THEN
  RAISE EXCEPTION 'pgraft requires the dblink library, which is not installed'
    USING ERRCODE = 'undefined_file',
      HINT = 'Install the package postgresql-contrib or postgresql<version>-contrib.';
END
$pgraft$;`;
}

/**
 * Defines the function that calls the bridge of the local agent. Only its owner may execute it. A session cannot change
 * the target: the address comes from settings that are fixed on the server's command line.
 *
 * dblink first looks up the start of a connection string as the name of a foreign server, so it must be unpredictable.
 *
 * Up to PostgreSQL 16 a dblink wait cannot be interrupted, so the function polls for the result.
 *
 * A second cancel interrupts the exception handler and leaves the connection open, where the session could reuse it
 * through the dblink extension. So `dbname` carries the SHA-256 of the call, and the bridge accepts no other call on
 * that connection.
 *
 * If the connection fails after the login, a change may have been applied. If it has ended before the query is sent,
 * dblink raises no error and returns no row.
 */
export function callSql(create: Create): string {
  const [port, fallbackPort] = BRIDGE_PORTS;
  return `${create} FUNCTION pgraft._call(operation text, arguments json, wait_ms integer, changes boolean)
RETURNS json LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $pgraft$
DECLARE
  connection_name CONSTANT text := 'pgraft bridge';
  deadline CONSTANT timestamptz := clock_timestamp() + wait_ms * interval '1 ms';
  call CONSTANT text := 'CALL ' ||
    encode(convert_to(json_build_object('operation', operation, 'arguments', arguments)::text, 'UTF8'), 'hex');
  socket_dir text;
  conninfo text;
  is_connected boolean := false;
  polls integer := 0;
  answer text;
  error_detail text;
BEGIN
  IF current_setting('hba_file') <> current_setting('data_directory') || '/pgraft_hba.conf' THEN
    RAISE EXCEPTION 'This server was not started by pgraft, so pgraft functions are not available'
      USING ERRCODE = 'object_not_in_prerequisite_state', HINT = 'Create a cluster with pgraft init, or take over this server with pgraft adopt.';
  END IF;

  -- The bridge listens in the first socket directory, which is quoted and escaped here for libpq.
  socket_dir := btrim(split_part(current_setting('unix_socket_directories'), ',', 1), ' "');
  conninfo := format('application_name=%s host=%s port=%s user=pgraft dbname=%s connect_timeout=2',
    gen_random_uuid(),
    '''' || regexp_replace(socket_dir, '([\\\\''])', '\\\\\\1', 'g') || '''',
    CASE current_setting('port') WHEN '${port}' THEN '${fallbackPort}' ELSE '${port}' END,
    encode(sha256(convert_to(call, 'UTF8')), 'hex'));
  PERFORM pgraft._dblink_connect(connection_name, conninfo);
  is_connected := true;
  PERFORM pgraft._dblink_send_query(connection_name, call);

  -- Spin at first, so that a quick answer costs no sleep. Then poll every 1 ms, and later every 10 ms.
  WHILE pgraft._dblink_is_busy(connection_name) = 1 LOOP
    polls := polls + 1;
    CONTINUE WHEN polls < 100;
    IF pgraft._dblink_error_message(connection_name) <> 'OK' OR clock_timestamp() > deadline THEN
      RAISE connection_failure;
    END IF;
    PERFORM pg_sleep(CASE WHEN polls < 200 THEN 0.001 ELSE 0.01 END);
  END LOOP;

  SELECT t.answer INTO answer FROM pgraft._dblink_get_result(connection_name) AS t(answer text);
  IF answer IS NULL THEN
    RAISE connection_failure;
  END IF;
  PERFORM pgraft._dblink_disconnect(connection_name);
  RETURN answer::json;
EXCEPTION WHEN query_canceled OR OTHERS THEN
  GET STACKED DIAGNOSTICS error_detail = PG_EXCEPTION_DETAIL;
  IF connection_name = ANY (pgraft._dblink_get_connections()) THEN
    PERFORM pgraft._dblink_disconnect(connection_name);
  END IF;

  -- Only a lost connection (08006) and a failure to connect (08001) are reworded. Other errors pass through.
  IF sqlstate <> (CASE WHEN is_connected THEN '08006' ELSE '08001' END) THEN
    RAISE;
  ELSIF is_connected AND changes THEN
    -- The agent may have applied the change: 40003 is statement_completion_unknown.
    RAISE EXCEPTION 'pgraft on this node did not respond to %', operation
      USING ERRCODE = '40003', DETAIL = error_detail,
        HINT = 'The change may have been applied, or may still be. Check before retrying.';
  ELSIF is_connected THEN
    RAISE EXCEPTION 'pgraft on this node did not respond to %', operation
      USING ERRCODE = '08006', HINT = 'See the pgraft log.';
  END IF;
  RAISE EXCEPTION 'Could not connect to pgraft on this node'
    USING ERRCODE = '08001', DETAIL = error_detail,
      HINT = 'Check that pgraft serve is running on this host, and see its log.';
END
$pgraft$;`;
}
