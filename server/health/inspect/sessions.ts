/**
 * Lists the client sessions of the local PostgreSQL, with the sessions that block them.
 *
 * @module
 */
import type { InspectQuery } from "../../postgres/inspect.ts";
import type { SessionJson } from "../schemas.ts";

const MAX_SESSIONS = 500;
const MAX_STATEMENT_CHARS = 1024;

/** A session of this node. */
type LocalSession = Omit<SessionJson, "node" | "node_id" | "router"> & { readonly client_port: number | null };

/** The sessions of this node's PostgreSQL. */
export interface LocalSessions {
  readonly sessions: readonly LocalSession[];
  /** Includes those beyond the limit of the list. */
  readonly total: number;
}

/**
 * A subquery for the session with the PID $1, or for all if that is null. It omits pgraft's own sessions. They are
 * recognised by name, Unix socket and superuser together, so an ordinary client cannot hide by using the name.
 */
export const CLIENT_ACTIVITY = `(
select *,
  extract(epoch from backend_start)::pg_catalog.text as session_start,
  extract(epoch from query_start)::pg_catalog.text as statement_start,
  coalesce(wait_event = 'SyncRep', false) as waits_for_standbys
from pg_catalog.pg_stat_get_activity($1::int)
where backend_type in ('client backend', 'autovacuum worker')
  and (
    application_name = 'pgraft'
    and client_port = -1
    and pg_catalog.pg_get_userbyid(usesysid) = session_user
  ) is not true
) as activity`;

/**
 * Builds the SQL for the age of a timestamp column, in milliseconds. It is clamped at 0, because `now()` is the start
 * of the querying transaction, and another session may have changed since.
 */
export function millisecondsSince(column: string): string {
  return `(1000 * extract(epoch from greatest(pg_catalog.now(), ${column}) - ${column}))::bigint`;
}

/** Limits the blockers listed per session. In a lock queue, each session is blocked by all that precede it. */
const MAX_BLOCKERS = 20;

/** Lists blocking sessions first and idle ones last, so that the limit drops the least interesting. */
const SESSIONS = `
with listed as (
  select pid, pg_catalog.pg_get_userbyid(usesysid) as "user",
    (select datname from pg_catalog.pg_database where oid = datid) as database,
    application_name as application, client_addr as client, client_port, state,
    ${millisecondsSince("state_change")} as state_ms,
    ${millisecondsSince("xact_start")} as transaction_ms,
    wait_event_type || ':' || wait_event as wait_event, waits_for_standbys,
    case when wait_event_type = 'Lock'
      then (pg_catalog.pg_blocking_pids(pid))[:${MAX_BLOCKERS}]
      else '{}'
    end as blocked_by,
    session_start, statement_start, query as statement
  from ${CLIENT_ACTIVITY})
select *,
  pid in (select pg_catalog.unnest(blocked_by) from listed) as blocking,
  pg_catalog.count(*) over () as total
from listed
order by blocking desc, state = 'idle', state_ms desc, pid
limit ${MAX_SESSIONS}`;

/** Lists the sessions, or only the one with a PID. */
export async function querySessions(query: InspectQuery, pid: number | null): Promise<LocalSessions> {
  const rows = await query<LocalSession & { total: number }>(SESSIONS, [pid]);
  return {
    // Truncate here. In SQL that would fail on a text from a database with another encoding.
    sessions: rows.map(({ total: _, statement, ...session }) => ({
      ...session,
      statement: statement?.slice(0, MAX_STATEMENT_CHARS) ?? null,
    })),
    total: rows[0]?.total ?? 0,
  };
}
