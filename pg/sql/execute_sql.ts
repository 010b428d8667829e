/**
 * Creates the objects of replicated SQL. A table records each operation, in the same transaction as its statements.
 * None of them holds a secret: `pg_read_all_data` and logical replication can read every table.
 *
 * A SECURITY DEFINER function cannot see its caller, and an argument could be forged. But PostgreSQL checks a
 * cursor's privileges for the user who opens it, and evaluates `current_user` when a row is fetched. So the owner
 * opens a cursor over a private function, and the caller fetches from it.
 *
 * To mark an operation, the executor presents a token. The table stores only the token's digest. It is unlogged,
 * because its row is useless on another server, and a publication of all tables would forbid deleting the row.
 */
export function executeSql(create: string): string {
  return `CREATE TABLE IF NOT EXISTS pgraft.applied_entries (
  raft_index bigint NOT NULL,
  raft_term bigint NOT NULL,
  entry_type integer NOT NULL,
  applied_at timestamptz NOT NULL DEFAULT clock_timestamp(),
  system_id text NOT NULL,
  PRIMARY KEY (raft_index, system_id)
);
COMMENT ON TABLE pgraft.applied_entries IS 'Operations of replicated SQL that were run here, each in its own transaction';
GRANT SELECT ON pgraft.applied_entries TO pgraft_monitor;

${create} FUNCTION pgraft._submit(caller text, sql text, kind text, waits boolean)
RETURNS bigint LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $pgraft$
DECLARE
  number bigint;
  outcome json;
BEGIN
  number := (pgraft._call('pgraft_execute', json_build_array(sql, kind, current_database(), caller), 15000, true) ->> 'value')::bigint;
  IF NOT waits THEN
    RETURN number;
  END IF;
  outcome := pgraft._call('pgraft_execute_wait', json_build_array(number), 60000, true) -> 'rows' -> 0;
  IF outcome ->> 'state' = 'failed' THEN
    RAISE EXCEPTION 'Operation % failed: %', number, outcome ->> 'error' USING ERRCODE = outcome ->> 'sqlstate';
  ELSIF outcome ->> 'state' = 'waiting' THEN
    RAISE EXCEPTION 'Operation % waits for the primary to run it', number
      USING ERRCODE = '40003', HINT = format('Look at pgraft_execute_result(%s); do not repeat it.', number);
  END IF;
  RETURN number;
END
$pgraft$;

${create} FUNCTION pgraft._open_submission(sql text, kind text, waits boolean)
RETURNS refcursor LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $pgraft$
DECLARE
  submission refcursor;
BEGIN
  OPEN submission NO SCROLL FOR SELECT pgraft._submit(current_user::text, _open_submission.sql,
    _open_submission.kind, _open_submission.waits);
  RETURN submission;
END
$pgraft$;
GRANT EXECUTE ON FUNCTION pgraft._open_submission(text, text, boolean) TO pgraft_admin;

CREATE UNLOGGED TABLE IF NOT EXISTS pgraft._operation (raft_index bigint NOT NULL, token_digest bytea NOT NULL);

${create} FUNCTION pgraft._operation_token(raft_index bigint) RETURNS text
LANGUAGE plpgsql VOLATILE SET search_path = pg_catalog, pg_temp AS $pgraft$
DECLARE
  token CONSTANT text := concat(gen_random_uuid(), gen_random_uuid());
BEGIN
  DELETE FROM pgraft._operation;
  INSERT INTO pgraft._operation VALUES (raft_index, sha256(convert_to(token, 'UTF8')));
  RETURN token;
END
$pgraft$;

${create} FUNCTION pgraft._mark_applied(raft_index bigint, raft_term bigint, entry_type integer, token text)
RETURNS void LANGUAGE plpgsql VOLATILE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $pgraft$
BEGIN
  IF NOT EXISTS (SELECT FROM pgraft._operation AS o WHERE o.raft_index = _mark_applied.raft_index
    AND o.token_digest = sha256(convert_to(_mark_applied.token, 'UTF8'))) THEN
    RAISE EXCEPTION 'Only the agent marks operations' USING ERRCODE = 'insufficient_privilege';
  END IF;
  INSERT INTO pgraft.applied_entries VALUES (raft_index, raft_term, entry_type, clock_timestamp(),
    (SELECT system_identifier::text FROM pg_control_system()));
END
$pgraft$;
GRANT USAGE ON SCHEMA pgraft TO pgraft_executor;
GRANT EXECUTE ON FUNCTION pgraft._mark_applied(bigint, bigint, integer, text) TO pgraft_executor;`;
}
