/**
 * PostgreSQL's low-level backup API. Between the start and the stop of a backup, a running server's files may be copied
 * in any order: replaying the WAL of that interval makes the copy consistent.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import type { DedicatedConnection } from "../server/connection.ts";
import { requireLsn } from "../server/query_errors.ts";

/** Selects as `lsn` how far a primary has flushed, or a standby has replayed. */
export const WAL_END_QUERY = `
select (
  case
    when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_last_wal_replay_lsn()
    else pg_catalog.pg_current_wal_flush_lsn()
  end
)::pg_catalog.text as lsn`;

/** A backup in progress. PostgreSQL aborts it when the session ends. */
export interface StartedBackup {
  /** Where the replay of the copy must begin. */
  readonly startLsn: Lsn;
  /** How far the server's WAL reaches now. */
  walEnd(timeoutMs: number): Promise<Lsn>;
  /** Ends the backup. Returns where the copy becomes consistent, and the text of its `backup_label`. */
  stop(): Promise<{ readonly lsn: Lsn; readonly label: string }>;
}

/** Starts a backup, which includes a checkpoint. The timeout applies to the start and to the stop. */
export async function startBackup(
  session: DedicatedConnection,
  major: number,
  name: string,
  timeoutMs: number,
): Promise<StartedBackup> {
  // PostgreSQL 15 renamed both functions. The arguments request a fast checkpoint, and no wait for the archiver. The
  // additional `false` of the older functions selects a non-exclusive backup, which is the only kind since 15.
  const start = major < 15 ? "pg_start_backup($1, true, false)" : "pg_backup_start($1, true)";
  const stop = major < 15 ? "pg_stop_backup(false, false)" : "pg_backup_stop(false)";

  const startQuery = `select pg_catalog.${start}::pg_catalog.text as lsn`;
  const stopQuery = `select lsn::pg_catalog.text, labelfile as label from pg_catalog.${stop}`;

  const [started] = await session.run<{ lsn: string }>(startQuery, [name], timeoutMs);
  return {
    startLsn: requireLsn(started?.lsn),
    walEnd: async (queryTimeoutMs) => {
      const [current] = await session.run<{ lsn: string }>(WAL_END_QUERY, [], queryTimeoutMs);
      return requireLsn(current?.lsn);
    },
    stop: async () => {
      const [stopped] = await session.run<{ lsn: string; label: string }>(stopQuery, [], timeoutMs);
      return { lsn: requireLsn(stopped?.lsn), label: stopped?.label ?? "" };
    },
  };
}
