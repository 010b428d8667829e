/**
 * The measurements that a node takes of its machine and its PostgreSQL. Nodes send them to each other as JSON, so the
 * field names are part of the peer protocol. Times are Unix milliseconds.
 *
 * @module
 */
import type { ProbeTotals } from "../../../pg/agent/mod.ts";
import type { CopyObstacle, DiskUsage } from "../../../pg/instance/mod.ts";
import type { MissingExtension, UnwarmedDatabase } from "../../catalog/extension_watch.ts";
import type { DatabaseFailure } from "../../postgres/database_check.ts";
import type { MachineResources } from "../../postgres/tuning.ts";
import type { RouterJson } from "../../router/schemas.ts";
import type { DelayingRouters, RouterFacts } from "../../router/service.ts";
import type { LockWaits, RoleDefault, ServerFacts, SubscriptionFacts } from "./server_facts.ts";

/** What the health rules need to know about a node, beyond its agent's report. */
export interface Measured {
  readonly nowMs: number;
  readonly superuser: string;
  /** The directory of PostgreSQL's socket; null without PostgreSQL. */
  readonly socketDir: string | null;
  readonly disks: readonly Disk[];
  /** Whether writes to the Raft log are waiting for space. A quota can cause this even if `disks` shows free space. */
  readonly isRaftDiskFull: boolean;
  readonly isRouterHung: boolean;
  /** Whether its router must terminate TLS, but has no certificate. */
  readonly routerLacksCertificate?: boolean;
  /** An older release omits it. */
  readonly routers?: RouterFacts;
  readonly delayingRouters?: DelayingRouters | undefined;
  /** The CPU quota in cores, if the node has just used it up. */
  readonly throttledAtCores?: number | undefined;
  readonly certificates: readonly CertificateFacts[];
  /** Null unless PostgreSQL is running and responds in time. */
  readonly server: ServerFacts | null;
  readonly lackingExtensions?: readonly MissingExtension[];
  readonly failedDatabases?: readonly DatabaseFailure[];
  /** What would fail a backup or a clone of its data directory. */
  readonly uncopyable?: readonly CopyObstacle[];
  readonly failingSubscriptions?: readonly SubscriptionFacts[];
  /** Null unless a session has been waiting for a lock for several seconds. */
  readonly locks: LockWaits | null;
  /** Why the member or its PostgreSQL could not be queried. */
  readonly failure: string | null;
}

/** What a node measures every few seconds, and sends to all other nodes. */
export interface Vitals extends Measured {
  readonly commits: CommitRate | null;
  readonly router: Pick<RouterJson, "sessions" | "waiting"> | null;
}

/** What a node collects on demand for the doctor, including what is expensive to measure or to send. */
export interface Examination extends Measured {
  readonly version: string;
  readonly system: string;
  /** The node's settings by name. A secret appears only as the path of its file. */
  readonly settings: Readonly<Record<string, string>>;
  readonly maxOpenFiles: number | null;
  /** Null on a witness. */
  readonly machine: MachineResources | null;
  /** The sections whose port other machines reach without TLS. */
  readonly withoutTls: readonly string[];
  readonly links: readonly LinkFacts[];
  readonly unwarmedDatabases?: readonly UnwarmedDatabase[];
  /** The roles and databases whose default `synchronous_commit` does not wait for a standby's flush. */
  readonly weakCommits: readonly RoleDefault[];
}

export interface CertificateFacts {
  /** Only an older release sends `router`, for unnamed standalone routers. It is ignored. */
  readonly server: "api" | "peers" | "postgresql" | "router";
  /** The file to renew, or a placeholder if the node's configuration does not name it. */
  readonly path: string;
  readonly expiresAtMs: number;
}

/** Whether an expired certificate prevents the new connections that a failover needs, or those to one server. */
export function hasExpiredCertificate({ certificates = [], nowMs }: Partial<Measured>, only?: "postgresql"): boolean {
  // A node that has not been measured has reported no certificates.
  if (nowMs === undefined) return false;
  const servers: readonly CertificateFacts["server"][] = only ? [only] : ["peers", "postgresql"];
  return certificates.some(({ server, expiresAtMs }) => servers.includes(server) && expiresAtMs <= nowMs);
}

export interface Disk {
  /** `node`, `postgresql` or `wal`. */
  readonly directory: string;
  readonly path: string;
  /** Null if it could not be measured. */
  readonly usage: DiskUsage | null;
}

/** The result of one node's attempt to connect to a port of another. */
export interface LinkFacts {
  readonly to: number;
  readonly port: "Raft" | "PostgreSQL";
  readonly address: string;
  /** Why the connection failed; null if it succeeded. */
  readonly error: string | null;
  /** How far the other's clock is ahead, give or take half the round trip. */
  readonly clock?: { readonly aheadMs: number; readonly roundTripMs: number };
}

/** A primary's commits between two measurements. */
interface CommitRate {
  /** Writing transactions, excluding the probe: the small commit with which the agent tests the primary. */
  readonly writesPerSecond: number;
  /** The probe's mean time for a commit, without the wait for standbys. */
  readonly localCommitMs: number;
}

/** The counters from which a {@linkcode CommitRate} is derived. */
export interface CommitCounters {
  readonly atMs: number;
  readonly nextXid: number;
  readonly probe: ProbeTotals;
}

/** Computes the rate between two readings. Returns null if the agent's probe committed nothing, as on a standby. */
export function commitRateBetween(before: CommitCounters, after: CommitCounters): CommitRate | null {
  const probes = after.probe.commits - before.probe.commits;
  if (probes <= 0) return null;

  // Each transaction that writes consumes a transaction ID.
  const writes = Math.max(0, after.nextXid - before.nextXid - probes);
  return {
    writesPerSecond: 1000 * writes / (after.atMs - before.atMs),
    localCommitMs: (after.probe.tookMs - before.probe.tookMs) / probes,
  };
}
