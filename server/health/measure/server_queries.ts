/**
 * The queries that collect health data from the local PostgreSQL. server_facts.ts has the types of their rows.
 *
 * @module
 */
import { present } from "../../../base/mod.ts";
import { ALTERED_SETTINGS } from "../../ha/local_settings.ts";
import type { DatabaseFailure } from "../../ha/postgres/database_check.ts";
import type { InspectQuery } from "../../ha/postgres/inspect.ts";
import { CLIENT_ACTIVITY, millisecondsSince } from "../inspect/sessions.ts";
import type { LocalSlot, LockWaits, RoleDefault, ServerFacts } from "./server_facts.ts";

/** A shorter wait for a lock is normal. */
const LONG_LOCK_WAIT_MS = 3000;

/** A working archiver processes some file within this time. It may sleep for a minute first. */
const ARCHIVE_WAIT_MS = 120_000;

/** The fields of `LocalSlot`, from `pg_replication_slots`. */
const SLOT_COLUMNS = `
  slot_name as name, slot_type as type, database, slot_name ~ '^pgraft_' as managed, active, wal_status,
  restart_lsn, safe_wal_size as safe_bytes,
  greatest(0, case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_last_wal_replay_lsn()
    else pg_catalog.pg_current_wal_lsn() end - restart_lsn) as retained_bytes`;

const MAX_ROLE_DEFAULTS = 100;
const MAX_SUBSCRIPTIONS = 100;
const MAX_DATABASES = 10;
/** The value of `client_min_messages` that hides warnings. */
const ABOVE_WARNING = "error";

/** Selects `SubscriptionFacts`. The error counters are matched by a pattern, because their names vary by version. */
const SUBSCRIPTIONS = `
select s.oid::bigint as id, s.subname as name, d.datname as database, errors,
  exists (select from pg_catalog.pg_stat_subscription as w
    where w.subid = s.oid and w.relid is null and w.received_lsn is not null) as "isReceiving"
from pg_catalog.pg_subscription as s
  join pg_catalog.pg_database as d on d.oid = s.subdbid,
  lateral (select pg_catalog.sum(value::bigint) as errors
    from pg_catalog.pg_stat_get_subscription_stats(s.oid) as t,
      pg_catalog.jsonb_each_text(pg_catalog.to_jsonb(t))
    where key ~ '_error_count$') as counted
where not pg_catalog.pg_is_in_recovery() and (subenabled or (subdisableonerr and errors > 0))
order by 1 limit ${MAX_SUBSCRIPTIONS}`;

/** Selects the roles and databases that have a default which matches a pattern. */
function roleDefaults(pattern: string): string {
  return `
select r.rolname as role, d.datname as database
from pg_catalog.pg_db_role_setting as s
  left join pg_catalog.pg_roles as r on r.oid = s.setrole
  left join pg_catalog.pg_database as d on d.oid = s.setdatabase
where exists (select from pg_catalog.unnest(s.setconfig) as one where one ~* '^${pattern}$')
order by 1, 2 limit ${MAX_ROLE_DEFAULTS}`;
}

/**
 * The databases whose text was sorted by another version of the C library or of ICU than this machine has. Those that
 * cannot be opened are skipped, because a missing locale would fail the whole query.
 */
const otherCollations = (skipped: readonly DatabaseFailure[]): string => `
select datname as database, datcollversion as recorded, here
from pg_catalog.pg_database, pg_catalog.pg_database_collation_actual_version(oid) as here
where oid <> all ('{${skipped.map(({ oid }) => oid)}}')
  and datcollversion <> here
order by 1 limit ${MAX_DATABASES}`;

/**
 * Whether `archive_command` fails. PostgreSQL counts no failure for a command that is not found, is killed or hangs, so
 * the query also looks for files that have waited too long.
 */
const IS_ARCHIVE_FAILING = `
select case when pg_catalog.current_setting('archive_mode') = 'off' or pg_catalog.pg_is_in_recovery() then false
  when last_failed_time > coalesce(last_archived_time, '-infinity') then true
  when last_archived_time > since then false
  else exists (select from pg_catalog.pg_ls_archive_statusdir() where name like '%.ready' and modification < since)
end
from pg_catalog.pg_stat_archiver,
  lateral (select pg_catalog.now() - '${ARCHIVE_WAIT_MS} ms'::pg_catalog.interval as since) as waited`;

/**
 * Wraps a query so that it returns a JSON array, which is empty on PostgreSQL 14. That version records neither
 * subscription errors nor the collation versions of databases.
 */
function rowsSince15(major: number, query: string): string {
  return major < 15 ? "'[]'::pg_catalog.json" : `array(select pg_catalog.to_json(one) from (${query}) as one)`;
}

/** The progress of replay, and the standbys that stream from this server. */
const REPLICATION_COLUMNS = `
  extract(epoch from pg_catalog.pg_last_xact_replay_timestamp()) * 1000 as "replayedAtMs",
  case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_is_wal_replay_paused()
    else false end as "isReplayPaused",
  array(select pg_catalog.to_json(sender) from (
    select usename, application_name, client_addr, state, sync_state, sync_priority,
      coalesce(extract(epoch from replay_lag) * 1000, case when replay_lsn >= sent_lsn then 0 end) as "replayLagMs",
      extract(epoch from flush_lag) * 1000 as "flushLagMs"
    from pg_catalog.pg_stat_replication
    order by application_name) as sender) as senders`;

/** Connection counts and limits. The aggregates run over `CLIENT_ACTIVITY`. */
const CONNECTION_COLUMNS = `
  pg_catalog.count(*) filter (where backend_type = 'client backend') as sessions,
  (select pg_catalog.count(*) from pg_catalog.pg_stat_get_activity(null)
    where backend_type = 'client backend') as connections,
  pg_catalog.current_setting('max_connections')::int - pg_catalog.current_setting('superuser_reserved_connections')::int
    - coalesce(pg_catalog.current_setting('reserved_connections', true)::int, 0) as "connectionLimit",
  pg_catalog.current_setting('max_connections')::int as "maxConnections",
  pg_catalog.count(*) filter (where wait_event_type = 'Lock'
    and pg_catalog.now() - state_change > '${LONG_LOCK_WAIT_MS} ms') > 0 as "mayWaitForLock"`;

/** An array of `SlotFacts`. Columns that only some versions have are read through JSON. */
const SLOT_FACTS_ARRAY = `
  array(select pg_catalog.to_json(slot) from (
    select ${SLOT_COLUMNS}, temporary as "isTemporary",
      case when slot_type = 'logical' then fields -> 'failover' end as "isFailover",
      (fields ->> 'synced' is not distinct from 'true') and pg_catalog.pg_is_in_recovery() as "isCopy",
      not temporary and fields ->> 'invalidation_reason' is null as "isUsable"
    from pg_catalog.pg_replication_slots as s, pg_catalog.to_jsonb(s) as fields
    order by slot_name)
  as slot) as slots`;

/** Settings that affect clients. They are read from the files where pgraft's own sessions override them. */
const SETTING_COLUMNS = `
  case when not pg_catalog.pg_is_in_recovery() then (
    select case when setting::boolean then sourcefile end
    from pg_catalog.pg_file_settings
    where applied and pg_catalog.lower(name) = 'default_transaction_read_only'
    order by seqno desc limit 1)
  end as "readOnlyFile",
  pg_catalog.current_setting('ssl')::boolean as "hasSsl",
  exists (select from pg_catalog.pg_file_settings
    where applied and pg_catalog.lower(name) = 'client_min_messages'
      and setting ~* '${ABOVE_WARNING}') as "hidesWarnings",
  array(select pg_catalog.to_json(one)
    from (${roleDefaults(`client_min_messages=${ABOVE_WARNING}`)}) as one) as "hiddenWarnings",
  array(select name from (${ALTERED_SETTINGS}) as altered) as altered,
  array(select (pg_catalog.regexp_matches(
    pg_catalog.encode(pg_catalog.pg_read_binary_file('postgresql.auto.conf', 0, 65536, true), 'escape'),
    '^# pgraft: ([A-Za-z0-9_.]+) *=', 'gn'))[1]) as disabled`;

/** Builds the query that returns all `ServerFacts` in one row. */
const serverQuery = (major: number, failed: readonly DatabaseFailure[]): string => `
select extract(epoch from pg_catalog.pg_postmaster_start_time()) * 1000 as "startedAtMs",
  pg_catalog.current_setting('server_version_num')::int as version,
  ${REPLICATION_COLUMNS},
  ${CONNECTION_COLUMNS},
  ${SLOT_FACTS_ARRAY},
  ${rowsSince15(major, SUBSCRIPTIONS)} as subscriptions,
  ${rowsSince15(major, otherCollations(failed))} as "otherCollations",
  pg_catalog.current_setting('max_replication_slots')::int as "maxSlots",
  pg_catalog.current_setting('max_slot_wal_keep_size') = '-1' as "isSlotWalUnlimited",
  pg_catalog.pg_size_bytes(pg_catalog.current_setting('max_wal_size')) as "maxWalBytes",
  pg_catalog.current_setting('shared_buffers') as "sharedBuffers",
  pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::pg_catalog.text::bigint as "nextXid",
  (select pg_catalog.max(pg_catalog.age(datfrozenxid)) from pg_catalog.pg_database) as "oldestXidAge",
  (${IS_ARCHIVE_FAILING}) as "isArchiveFailing",
  ${SETTING_COLUMNS}
from ${CLIENT_ACTIVITY}`;

/**
 * Selects `LockWaits`, or no row if no wait is long. Among the blockers of the oldest waiter, it prefers one that is
 * not waiting itself, since the others may only be ahead in the same queue.
 */
const LOCK_WAITS = `
with waits as (select pid, waitstart from pg_catalog.pg_locks where not granted),
oldest as (
  select pid, waitstart,
    (select blocker from pg_catalog.unnest(pg_catalog.pg_blocking_pids(pid)) as blocker
    order by blocker in (select pid from waits) limit 1) as holder
  from (select * from waits
    where pg_catalog.now() - waitstart > '${LONG_LOCK_WAIT_MS} ms'
    order by waitstart limit 1) as one)
select (select pg_catalog.count(*) from waits) as sessions,
  ${millisecondsSince("waitstart")} as "longestMs",
  holder,
  (select datname from pg_catalog.pg_stat_activity where pid = oldest.pid) as database,
  (select state from pg_catalog.pg_stat_activity where pid = holder) as "holderState"
from oldest`;

export function querySlots(query: InspectQuery): Promise<LocalSlot[]> {
  return query(`select ${SLOT_COLUMNS} from pg_catalog.pg_replication_slots order by slot_name`);
}

/**
 * Collects the server's health data in one round trip.
 *
 * @param major PostgreSQL's major version.
 * @param failed The databases that cannot be opened. Their collations are not checked.
 */
export async function queryServer(
  query: InspectQuery,
  major: number,
  failed: readonly DatabaseFailure[] = [],
): Promise<ServerFacts> {
  // $1 is the PID filter of `CLIENT_ACTIVITY`. Null selects all sessions.
  const [row] = await query<ServerFacts>(serverQuery(major, failed), [null]);
  return present(row, "one row");
}

/** Finds the longest lock wait. Reading `pg_locks` briefly blocks the lock manager, so check `mayWaitForLock` first. */
export async function queryLocks(query: InspectQuery): Promise<LockWaits | null> {
  return (await query<LockWaits>(LOCK_WAITS))[0] ?? null;
}

/** Lists the roles and databases whose default `synchronous_commit` does not wait for a standby's flush. */
export function queryWeakCommits(query: InspectQuery): Promise<RoleDefault[]> {
  return query(roleDefaults("synchronous_commit=(off|local|remote_write|false|no|0)"));
}
