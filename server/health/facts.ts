import { present } from "../../base/mod.ts";
import type { ProbeTotals } from "../../pg/agent/mod.ts";
import { copyOfName, type NamedHbaRule } from "../../pg/cluster/mod.ts";
import type { InspectQuery } from "../ha/inspect.ts";
import type { ClusterJson } from "../ha/schemas.ts";
import type { RouterJson } from "../platform/http/schemas.ts";
import type { MoveRisks } from "../router/queries.ts";
import type { DiskUsage } from "./resources.ts";
import type { DiagnosisJson, SlotJson } from "./schemas.ts";
import { CLIENT_ACTIVITY, millisecondsSince } from "./sessions.ts";

/** A shorter wait for a lock is everyday work. */
const LONG_LOCK_WAIT_MS = 3000;

/** What a member found when it tried one port of another. */
export interface LinkFacts {
  readonly to: number;
  readonly port: "Raft" | "PostgreSQL";
  readonly address: string;
  /** Null if it got through. */
  readonly error: string | null;
  /** How far the other's clock is ahead, give or take half the round trip. */
  readonly clock?: { readonly aheadMs: number; readonly roundTripMs: number };
}

/** A logical slot that outlives its session, or a copy of one. */
export interface LogicalSlotFacts {
  readonly name: string;
  readonly database: string;
  readonly isFailover: boolean;
  /** Whether it is a standby's copy of the primary's slot. */
  readonly isCopy: boolean;
  readonly isUsable: boolean;
}

/** What a member's PostgreSQL says of itself. */
export interface DatabaseFacts {
  readonly connections: number;
  /** The connections that ordinary roles may have. */
  readonly connectionLimit: number;
  readonly maxConnections: number;
  readonly slots: readonly LocalSlot[];
  /** Empty before PostgreSQL 17. */
  readonly logicalSlots: readonly LogicalSlotFacts[];
  readonly maxSlots: number;
  readonly isSlotWalUnlimited: boolean;
  readonly maxWalBytes: number;
  readonly oldestXidAge: number;
  readonly isArchiveFailing: boolean;
  /** The defaults of roles and databases with which commits do not wait for a standby's flush. */
  readonly weakCommits: readonly {
    readonly role: string | null;
    readonly database: string | null;
  }[];
}

/** What a member knows of its machine and its files. */
export interface MachineFacts {
  readonly system: string;
  readonly nowMs: number;
  /** The node's settings by name. Of secrets they hold only the paths. */
  readonly settings: Readonly<Record<string, string>>;
  /** `usage` is null for a directory that could not be measured. */
  readonly disks: readonly {
    readonly path: string;
    readonly usage: Omit<DiskUsage, "directory"> | null;
  }[];
  readonly maxOpenFiles: number | null;
  readonly certificates: readonly {
    readonly path: string;
    readonly expiresAtMs: number;
  }[];
  /** The sections whose port other machines reach without TLS. */
  readonly withoutTls: readonly string[];
}

/** What a member gathers for the doctor. */
export interface MemberFacts extends MachineFacts {
  readonly version: string;
  readonly links: readonly LinkFacts[];
  /** Null for a witness, and with `databaseError`. */
  readonly database: DatabaseFacts | null;
  readonly databaseError: string | null;
}

/** A member with its facts. */
export interface ExaminedMember extends MemberFacts {
  readonly id: number;
  readonly name: string;
}

/** All that the doctor's rules read. */
export interface ClusterFacts {
  readonly cluster: ClusterJson;
  /** Null while the cluster's configuration has no rules of its own. */
  readonly hba: readonly NamedHbaRule[] | null;
  readonly members: readonly ExaminedMember[];
  /** Absent if the primary was not asked, or did not answer. */
  readonly risks?: MoveRisks | undefined;
  readonly missing: readonly {
    readonly member: string;
    readonly why: string;
  }[];
}

/** The findings of a rule. */
export type Diagnoses = Iterable<DiagnosisJson>;

/** A finding that will do harm later, or may be intended. */
export function doctorWarning(
  member: string | null,
  text: string,
  command: string,
): DiagnosisJson {
  return { severity: "warning", member, text, command };
}

/** A finding that does harm now, or at the next failure. */
export function doctorProblem(
  member: string | null,
  text: string,
  command: string,
): DiagnosisJson {
  return { severity: "problem", member, text, command };
}

/** Formats a size for a finding. */
export function wholeMegabytes(bytes: number): string {
  return `${Math.round(bytes / 1024 ** 2)} MB`;
}

/** A slot of this node's PostgreSQL. */
export type LocalSlot = Omit<SlotJson, "member" | "member_id">;

const SLOTS = `
select slot_name as name, slot_type as type, database, slot_name ~ '^pgraft_' as managed, active, wal_status,
  restart_lsn, safe_wal_size as safe_bytes,
  greatest(0, case when pg_catalog.pg_is_in_recovery() then pg_catalog.pg_last_wal_replay_lsn()
    else pg_catalog.pg_current_wal_lsn() end - restart_lsn) as retained_bytes
from pg_catalog.pg_replication_slots order by slot_name`;

/** Lists the replication slots. */
export function querySlots(query: InspectQuery): Promise<LocalSlot[]> {
  return query(SLOTS);
}

/** The sessions that wait for locks, and who blocks the one that has waited longest. */
interface LockWaits {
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
interface CommitRate {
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
