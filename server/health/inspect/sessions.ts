import { type Clock, messageOf, pollUntil } from "../../../base/mod.ts";
import type { InspectQuery } from "../../ha/postgres/inspect.ts";
import { Problem } from "../../platform/http/problem.ts";
import { readServerLogPage } from "./logs.ts";
import { MAX_LOG_PAGE_LINES, type SessionJson, type SignalJson } from "../schemas.ts";

const MAX_SESSIONS = 500;
const MAX_STATEMENT_CHARS = 1024;
/** The shorter a statement, or a procedure's transaction, the likelier it commits between the look and the signal. */
const MIN_CANCEL_AGE_MS = 1000;
/** How long a cancel waits until the statement is old enough, and is not writing WAL. */
const CANCEL_WAIT = { timeoutMs: MIN_CANCEL_AGE_MS + 500, everyMs: 20 };
const CANCELLED_WAIT = "WARNING:  canceling wait for synchronous replication";
/** How long to watch for the effect of a signal. */
const END_WAIT = { timeoutMs: 2000, everyMs: 20 };

/** A session of this node. */
type LocalSession = Omit<SessionJson, "member" | "member_id" | "router"> & { readonly client_port: number | null };

/** The sessions of this node's PostgreSQL. */
interface LocalSessions {
  readonly sessions: readonly LocalSession[];
  /** Includes those beyond the limit of the list. */
  readonly total: number;
}

/** The session or statement that an operator saw. A PID alone may be another's by now. */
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

/** In a queue for one lock each session is blocked by all before it. */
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

const SIGNALS = {
  cancel: { send: CANCEL, lasts: "statement_start = $2 and state = 'active'" },
  terminate: { send: TERMINATE, lasts: "session_start = $2" },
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
    // Cut here: PostgreSQL would stumble over a text from a database of another encoding.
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
  const { send, lasts } = SIGNALS[kind];
  const attempt = await pollUntil<Attempt>(async () => {
    const [row] = await query<Attempt>(send, [pid, start]).catch((cause) => {
      const detail = `Session ${pid} may have got the signal`;
      throw new Problem("outcome_unknown", `${detail}: ${messageOf(cause)}`);
    });
    return row?.verdict === "may_commit" ? null : row ?? { verdict: "gone" };
  }, { clock, ...CANCEL_WAIT }) ?? { verdict: "may_commit" };
  if (attempt.verdict !== "sent") {
    const detail = `Session ${pid} ${REFUSALS[attempt.verdict]}`;
    throw new Problem("conflict", detail);
  }
  const remains = `select pid from ${CLIENT_ACTIVITY} where ${lasts}`;
  const ended = await pollUntil(async () => (await query(remains, [pid, start])).length === 0 || null, {
    clock,
    ...END_WAIT,
  }).catch(() => null);
  return { pid, ended: ended !== null, waited_for_standbys: attempt.waits_for_standbys === true };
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
