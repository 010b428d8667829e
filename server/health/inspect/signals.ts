/**
 * Cancels a statement or terminates a session of the local PostgreSQL.
 *
 * Cancelling needs care under synchronous replication: a commit whose wait for standbys is cancelled returns success,
 * although a failover could lose it. See `CANCEL`.
 *
 * @module
 */
import { type Clock, messageOf, pollUntil } from "../../../base/mod.ts";
import { Problem } from "../../platform/http/problem.ts";
import { logAtDebug } from "../../platform/observe/logger.ts";
import type { InspectQuery } from "../../postgres/inspect.ts";
import { MAX_LOG_PAGE_LINES, type SignalJson } from "../schemas.ts";
import { readServerLogPage } from "./logs.ts";
import { CLIENT_ACTIVITY } from "./sessions.ts";

/**
 * A younger statement or transaction is not cancelled, since it is likely to commit between the check and the signal.
 */
const MIN_CANCEL_AGE_MS = 1000;
/** How long a cancel waits until the statement is old enough, and is not writing WAL. */
const CANCEL_WAIT = { timeoutMs: MIN_CANCEL_AGE_MS + 500, everyMs: 20 };
/** What PostgreSQL logs when a cancel interrupts a commit's wait for standbys. */
const CANCELLED_WAIT = "WARNING:  canceling wait for synchronous replication";
/** How long to watch for the effect of a signal. */
const END_WAIT = { timeoutMs: 2000, everyMs: 20 };

/** Identifies the session or statement that an operator saw. A PID alone may have been reused since. */
export interface SignalTarget {
  readonly pid: number;
  /** The `statement_start` for a cancel, the `session_start` for a terminate. */
  readonly start: string;
}

/**
 * Cancels the statement with the PID $1 and the start $2, unless that could interrupt a commit.
 *
 * Cancelling a commit's wait for standbys reports success to the client (T1 in docs/internals/rules.md). A cancel
 * that arrives while the commit is being flushed stays pending, and has the same effect. The branches are evaluated
 * in order, and the one that sends the signal must stay last. It is reached only if the session:
 *
 * 1. is not waiting for standbys,
 * 2. is running a statement, and
 * 3. shows no sign of a commit: a commit-related wait event, no open transaction, or a very recent start.
 *
 * Checking and signalling in one query narrows the race, but PostgreSQL cannot make them atomic. See
 * `watchForCancelledWait` and docs/concepts/guarantees.md.
 */
const CANCEL = `
select case when waits_for_standbys then 'waits_for_standbys'
  when state is distinct from 'active' then 'idle'
  when wait_event ~* '^(wal|xact|commit|twophase|slru)'
    or xact_start is null
    or pg_catalog.now() - greatest(query_start, xact_start) < '${MIN_CANCEL_AGE_MS} ms' then 'may_commit'
  when pg_catalog.pg_cancel_backend(pid) then 'sent'
  else 'gone'
end as verdict, waits_for_standbys
from ${CLIENT_ACTIVITY} where statement_start = $2`;

/** Terminating is always safe: the client loses its connection, so it is never told that a commit succeeded (T2). */
const TERMINATE = `
select case when pg_catalog.pg_terminate_backend(pid) then 'sent' else 'gone' end as verdict, waits_for_standbys
from ${CLIENT_ACTIVITY} where session_start = $2`;

/** For each signal, the query that sends it, and the condition under which its target still exists. */
const SIGNALS = {
  cancel: { send: CANCEL, stillExists: "statement_start = $2 and state = 'active'" },
  terminate: { send: TERMINATE, stillExists: "session_start = $2" },
};

/** Why no signal was sent, by verdict. Each text follows "Session PID". */
const REFUSALS = {
  waits_for_standbys:
    "is waiting for synchronous standbys. Canceling it would report an unreplicated commit as successful. Bring a standby back online, or terminate the session",
  idle: "is not running a statement. Terminate the session to end its transaction",
  may_commit: "may be about to commit. Try again, or terminate the session",
  gone: "has ended or started another statement. No signal was sent",
};

/** The row that `CANCEL` or `TERMINATE` returns. */
interface Attempt {
  readonly verdict: keyof typeof REFUSALS | "sent";
  readonly waits_for_standbys?: boolean;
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
  const attempt = await sendWhenSafe(query, clock, send, { pid, start });
  if (attempt.verdict !== "sent") throw new Problem("conflict", `Session ${pid} ${REFUSALS[attempt.verdict]}`);

  const hasEnded = async (): Promise<true | null> => {
    const rows = await query(`select pid from ${CLIENT_ACTIVITY} where ${stillExists}`, [pid, start]);
    return rows.length === 0 ? true : null;
  };
  // The signal has been sent, so no error from here on may fail the request.
  const ended = await pollUntil(hasEnded, { clock, ...END_WAIT }).catch(
    logAtDebug("Could not confirm that the statement or session has ended"),
  );
  return { pid, ended: ended === true, waited_for_standbys: attempt.waits_for_standbys === true };
}

/** Runs the query that sends a signal. While the session may be about to commit, it retries for a short time. */
async function sendWhenSafe(
  query: InspectQuery,
  clock: Clock,
  sql: string,
  { pid, start }: SignalTarget,
): Promise<Attempt> {
  const conclusive = await pollUntil(async (): Promise<Attempt | null> => {
    const [attempt] = await query<Attempt>(sql, [pid, start]).catch((cause) => {
      throw new Problem("outcome_unknown", `Session ${pid} may have received the signal: ${messageOf(cause)}`);
    });
    if (!attempt) return { verdict: "gone" };
    return attempt.verdict === "may_commit" ? null : attempt;
  }, { clock, ...CANCEL_WAIT });
  return conclusive ?? { verdict: "may_commit" };
}

/**
 * Runs a cancel, and then checks PostgreSQL's log for a commit that it interrupted despite the precautions.
 *
 * @throws {Problem} If a wait for standbys was cancelled meanwhile.
 */
export async function watchForCancelledWait(serverLog: string, cancel: () => Promise<SignalJson>): Promise<SignalJson> {
  // An empty page yields the cursor for the current end of the log.
  const { cursor } = await readServerLogPage(serverLog, { lines: 0, after: "" });
  const result = await cancel();
  const { lines } = await readServerLogPage(serverLog, { lines: MAX_LOG_PAGE_LINES, after: cursor });
  if (!lines.some((line) => line.includes(CANCELLED_WAIT))) return result;
  throw new Problem(
    "outcome_unknown",
    `Session ${result.pid} appears to have been canceled during commit. If so, its client saw a successful commit with a warning. ` +
      "A failover can lose that commit until it is replicated. See pgraft ctl replication status",
  );
}
