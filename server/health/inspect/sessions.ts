/**
 * Lists the sessions of the local PostgreSQL, and cancels or terminates one.
 *
 * Cancelling needs care under synchronous replication: a commit whose wait for standbys is cancelled returns success,
 * although a failover could lose it. See `CANCEL`.
 *
 * @module
 */
import { type Clock, messageOf, pollUntil } from "../../../base/mod.ts";
import type { InspectQuery } from "../../ha/postgres/inspect.ts";
import { Problem } from "../../platform/http/problem.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import { MAX_LOG_PAGE_LINES, type SessionJson, type SignalJson } from "../schemas.ts";
import { readServerLogPage } from "./logs.ts";

const MAX_SESSIONS = 500;
const MAX_STATEMENT_CHARS = 1024;
/**
 * A younger statement or transaction is not cancelled, since it is likely to commit between the check and the signal.
 */
const MIN_CANCEL_AGE_MS = 1000;
/** How long a cancel waits until the statement is old enough, and is not writing WAL. */
const CANCEL_WAIT = { timeoutMs: MIN_CANCEL_AGE_MS + 500, everyMs: 20 };
const CANCELLED_WAIT = "WARNING:  canceling wait for synchronous replication";
/** How long to watch for the effect of a signal. */
const END_WAIT = { timeoutMs: 2000, everyMs: 20 };

/** A session of this node. */
type LocalSession = Omit<SessionJson, "member" | "member_id" | "router"> & { readonly client_port: number | null };

/** The sessions of this node's PostgreSQL. */
export interface LocalSessions {
  readonly sessions: readonly LocalSession[];
  /** Includes those beyond the limit of the list. */
  readonly total: number;
}

/** Identifies the session or statement that an operator saw. A PID alone may have been reused since. */
export interface SignalTarget {
  readonly pid: number;
  /** The `statement_start` for a cancel, the `session_start` for a terminate. */
  readonly start: string;
}

/** The session with the PID $1, or all for null. The agent's are left out; only the local superuser can pass for it. */
export const CLIENT_ACTIVITY = `(
select *, extract(epoch from backend_start)::pg_catalog.text as session_start,
  extract(epoch from query_start)::pg_catalog.text as statement_start,
  coalesce(wait_event = 'SyncRep', false) as waits_for_standbys
from pg_catalog.pg_stat_get_activity($1::int)
where backend_type in ('client backend', 'autovacuum worker')
  and (application_name = 'pgraft' and client_port = -1 and pg_catalog.pg_get_userbyid(usesysid) = session_user) is not true) as activity`;

/** SQL for the age of a time. */
export function millisecondsSince(column: string): string {
  return `(1000 * extract(epoch from greatest(pg_catalog.now(), ${column}) - ${column}))::bigint`;
}

/** Limits the blockers listed per session. In a lock queue, each session is blocked by all that precede it. */
const MAX_BLOCKERS = 20;

const SESSIONS = `
with listed as (
  select pid, pg_catalog.pg_get_userbyid(usesysid) as "user",
    (select datname from pg_catalog.pg_database where oid = datid) as database,
    application_name as application, client_addr as client, client_port, state,
    ${millisecondsSince("state_change")} as state_ms,
    ${millisecondsSince("xact_start")} as transaction_ms,
    wait_event_type || ':' || wait_event as wait, waits_for_standbys,
    case when wait_event_type = 'Lock' then (pg_catalog.pg_blocking_pids(pid))[:${MAX_BLOCKERS}] else '{}' end as blocked_by,
    session_start, statement_start, query as statement
  from ${CLIENT_ACTIVITY})
select *, pid in (select pg_catalog.unnest(blocked_by) from listed) as blocking, pg_catalog.count(*) over () as total
from listed
order by blocking desc, state = 'idle', state_ms desc, pid limit ${MAX_SESSIONS}`;

/**
 * A cancel ends a commit's wait for standbys, and the client reads that as success (T1). A cancel that arrives while
 * the commit is flushed stays pending, and does the same. So one statement rules both out and signals. PostgreSQL
 * offers nothing atomic: docs/reference/guarantees.md names what remains.
 */
const CANCEL = `
select case when waits_for_standbys then 'waits_for_standbys'
  when state is distinct from 'active' then 'idle'
  when wait_event ~* '^(wal|xact|commit|twophase|slru)'
    or xact_start is null
    or pg_catalog.now() - greatest(query_start, xact_start) < '${MIN_CANCEL_AGE_MS} ms' then 'may_commit'
  when pg_catalog.pg_cancel_backend(pid) then 'sent' else 'gone' end as verdict, waits_for_standbys
from ${CLIENT_ACTIVITY} where statement_start = $2`;

/** A terminated session acknowledges nothing, so this is safe at any moment (T2). */
const TERMINATE = `
select case when pg_catalog.pg_terminate_backend(pid) then 'sent' else 'gone' end as verdict, waits_for_standbys
from ${CLIENT_ACTIVITY} where session_start = $2`;

/** For each signal, the query that sends it, and the condition under which its target still exists. */
const SIGNALS = {
  cancel: { send: CANCEL, stillExists: "statement_start = $2 and state = 'active'" },
  terminate: { send: TERMINATE, stillExists: "session_start = $2" },
};

const REFUSALS = {
  waits_for_standbys:
    "waits for its standbys: a cancel would report a commit that no standby holds. Bring a standby back, or terminate the session",
  idle: "runs no statement: terminate it to end its transaction",
  may_commit: "may be about to commit: try again, or terminate the session",
  gone: "has ended or moved on since it was listed; nothing was done",
};

interface Attempt {
  readonly verdict: keyof typeof REFUSALS | "sent";
  readonly waits_for_standbys?: boolean;
}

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

/**
 * Cancels a statement or terminates a session, and watches it end.
 *
 * @throws {Problem} If that is unsafe, or the target is gone.
 */
export async function signalSession(
  query: InspectQuery,
  clock: Clock,
  kind: "cancel" | "terminate",
  { pid, start }: SignalTarget,
): Promise<SignalJson> {
  const { send, stillExists } = SIGNALS[kind];
  const trySignal = async (): Promise<Attempt | null> => {
    const [row] = await query<Attempt>(send, [pid, start]).catch((cause) => {
      throw new Problem("outcome_unknown", `Session ${pid} may have got the signal: ${messageOf(cause)}`);
    });
    if (!row) return { verdict: "gone" };
    return row.verdict === "may_commit" ? null : row;
  };
  const attempt = await pollUntil(trySignal, { clock, ...CANCEL_WAIT }) ?? { verdict: "may_commit" };
  if (attempt.verdict !== "sent") {
    const detail = `Session ${pid} ${REFUSALS[attempt.verdict]}`;
    throw new Problem("conflict", detail);
  }

  const hasEnded = async (): Promise<true | null> => {
    const rows = await query(`select pid from ${CLIENT_ACTIVITY} where ${stillExists}`, [pid, start]);
    return rows.length === 0 ? true : null;
  };
  // The signal has been sent, so no error from here on may fail the request.
  const ended = await pollUntil(hasEnded, { clock, ...END_WAIT }).catch(logAtDebug("Could not watch a session end"));
  return { pid, ended: ended === true, waited_for_standbys: attempt.waits_for_standbys === true };
}

/**
 * Runs a cancel, and looks in PostgreSQL's log whether it hit a commit after all.
 *
 * @throws {Problem} If a wait for standbys was cancelled meanwhile.
 */
export async function watchForCancelledWait(serverLog: string, cancel: () => Promise<SignalJson>): Promise<SignalJson> {
  const { cursor } = await readServerLogPage(serverLog, { lines: 0, after: "" });
  const result = await cancel();
  const { lines } = await readServerLogPage(serverLog, { lines: MAX_LOG_PAGE_LINES, after: cursor });
  if (!lines.some((line) => line.includes(CANCELLED_WAIT))) return result;
  throw new Problem(
    "outcome_unknown",
    `The cancel seems to have reached session ${result.pid} in its commit. Its client then got a success with a warning, ` +
      "and the commit is safe only once the standbys have it: see pgraft ctl replication status",
  );
}
