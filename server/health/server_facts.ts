import type { Instance } from "../../pg/instance/mod.ts";

/** A row of `pg_stat_replication`. */
interface WalSenderFacts {
  readonly usename: string | null;
  readonly application_name: string;
  readonly client_addr: string | null;
  readonly state: string;
  readonly sync_state: string;
  readonly sync_priority: number;
  /** Null if the standby is behind and has not said for how long. */
  readonly replayLagMs: number | null;
}

/** What a PostgreSQL says of itself beyond its agent's report. Times are milliseconds since 1970. */
export interface ServerFacts {
  readonly startedAtMs: number;
  /** As in `server_version_num`. */
  readonly version: number;
  /** The time of the last commit that was replayed. */
  readonly replayedAtMs: number | null;
  readonly isReplayPaused: boolean;
  readonly senders: readonly WalSenderFacts[];
}

const FACTS = `
select pg_catalog.json_build_object(
  'startedAtMs', extract(epoch from pg_catalog.pg_postmaster_start_time()) * 1000,
  'version', pg_catalog.current_setting('server_version_num')::int,
  'replayedAtMs', extract(epoch from pg_catalog.pg_last_xact_replay_timestamp()) * 1000,
  'isReplayPaused', case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_is_wal_replay_paused() else false end,
  'senders', (select coalesce(pg_catalog.json_agg(sender), '[]') from (
    select usename, application_name, client_addr, state, sync_state, sync_priority,
      coalesce(extract(epoch from replay_lag) * 1000, case when replay_lsn >= sent_lsn then 0 end) as "replayLagMs"
    from pg_catalog.pg_stat_replication order by application_name) as sender))::pg_catalog.text as facts`;

/** Asks a PostgreSQL for its facts; null without one. */
export async function queryServerFacts(
  instance: Instance | null,
  timeoutMs: number,
): Promise<ServerFacts | null> {
  const [row] = await instance?.query<{ facts: string }>(FACTS, [], {
    timeoutMs,
    connection: "waits",
  }) ?? [];
  return row ? JSON.parse(row.facts) : null;
}
