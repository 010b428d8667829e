import { present } from "../../base/mod.ts";
import type { ProbeTotals } from "../../pg/agent/mod.ts";
import { copyOfName } from "../../pg/cluster/mod.ts";
import type { RouterJson } from "../schemas/mod.ts";
import type { InspectQuery } from "./connection.ts";
import type { MemberFacts } from "./facts.ts";
import { CLIENT_ACTIVITY, millisecondsSince } from "./sessions.ts";

/** A shorter wait for a lock is everyday work. */
const LONG_LOCK_WAIT_MS = 3000;

/** The sessions that wait for locks, and who blocks the one that has waited longest. */
export interface LockWaits {
  readonly sessions: number;
  readonly longestMs: number;
  readonly database: string | null;
  /** 0 stands for a prepared transaction. */
  readonly holder: number | null;
  readonly holderState: string | null;
}

/** What a PostgreSQL does at one moment. */
export interface ServerLoad {
  readonly sessions: number;
  readonly nextXid: number;
  /** Null unless a wait is long. */
  readonly locks: LockWaits | null;
  /** The members that stream from it, and how long they take to flush and to replay. */
  readonly standbys: readonly {
    readonly id: number;
    readonly flushMs: number | null;
    readonly replayMs: number | null;
  }[];
}

/** A primary's commits between two measurements. */
export interface CommitRate {
  /** Without pgraft's own probe. */
  readonly writesPerSecond: number;
  /** The probe's mean time for a commit, without the wait for standbys. */
  readonly localCommitMs: number;
}

/** What a member measures every few seconds, for the overview of all members. */
export interface MemberVitals {
  /** The doctor's facts, without those that are costly to find or to send. */
  readonly facts: MemberFacts;
  /** Null unless PostgreSQL serves and answers in time. */
  readonly load: ServerLoad | null;
  readonly commits: CommitRate | null;
  readonly router: Pick<RouterJson, "sessions" | "waiting"> | null;
}

/** The counters from which a {@linkcode CommitRate} is derived. */
export interface CommitCounters {
  readonly atMs: number;
  readonly nextXid: number;
  readonly probe: ProbeTotals;
}

const LOAD = `
select pg_catalog.count(*) filter (where backend_type = 'client backend') as sessions,
  pg_catalog.count(*) filter (where wait_event_type = 'Lock' and pg_catalog.now() - state_change > '${LONG_LOCK_WAIT_MS} ms') as waiting,
  pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::pg_catalog.text::bigint as "nextXid",
  array(select pg_catalog.json_build_object('name', application_name,
      'flushMs', 1000 * extract(epoch from flush_lag), 'replayMs', 1000 * extract(epoch from replay_lag))
    from pg_catalog.pg_stat_replication) as senders
from ${CLIENT_ACTIVITY}`;

const LOCK_WAITS = `
with waits as (select pid, waitstart from pg_catalog.pg_locks where not granted),
oldest as (
  select pid, waitstart, (select blocker from pg_catalog.unnest(pg_catalog.pg_blocking_pids(pid)) as blocker
    order by blocker in (select pid from waits) limit 1) as holder
  from (select * from waits where pg_catalog.now() - waitstart > '${LONG_LOCK_WAIT_MS} ms' order by waitstart limit 1) as one)
select (select pg_catalog.count(*) from waits) as sessions, ${
  millisecondsSince("waitstart")
} as "longestMs", holder,
  (select datname from pg_catalog.pg_stat_activity where pid = oldest.pid) as database,
  (select state from pg_catalog.pg_stat_activity where pid = holder) as "holderState"
from oldest`;

interface LoadRow extends Pick<ServerLoad, "sessions" | "nextXid"> {
  readonly waiting: number;
  readonly senders: readonly (
    & Omit<ServerLoad["standbys"][number], "id">
    & { readonly name: string }
  )[];
}

/**
 * Asks PostgreSQL what it does now.
 *
 * @param query For questions that are always cheap.
 * @param slowQuery For pg_locks, which can be large.
 */
export async function queryServerLoad(
  query: InspectQuery,
  slowQuery: InspectQuery,
): Promise<ServerLoad> {
  const [row] = await query<LoadRow>(LOAD, [null]);
  const { waiting, senders, ...counts } = present(row, "one row");
  // Reading pg_locks stops the lock manager for a moment, so it is read only if somebody waits.
  const [locks = null] = waiting > 0
    ? await slowQuery<LockWaits>(LOCK_WAITS)
    : [];
  const standbys = senders.flatMap(({ name, ...times }) => {
    const id = copyOfName(name)?.copy.id;
    return id === undefined ? [] : [{ id, ...times }];
  });
  return { ...counts, locks, standbys };
}

/** Null on a server whose probe has committed nothing meanwhile, such as a standby. */
export function commitRateBetween(
  before: CommitCounters,
  after: CommitCounters,
): CommitRate | null {
  const probes = after.probe.commits - before.probe.commits;
  if (probes <= 0) return null;
  const writes = Math.max(0, after.nextXid - before.nextXid - probes);
  return {
    writesPerSecond: 1000 * writes / (after.atMs - before.atMs),
    localCommitMs: (after.probe.tookMs - before.probe.tookMs) / probes,
  };
}
