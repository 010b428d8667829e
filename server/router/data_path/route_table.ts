/**
 * The routing table: all that a router's loops know of the cluster. A node computes it on its main thread (see
 * ../compute_routes.ts), and sends it to its own loops and to standalone routers.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import { DEFAULT_FAILOVER_TIMEOUT_MS, type Epoch, type MemberId } from "../../../pg/cluster/mod.ts";
import type { PlannedStop, UnloggedReport } from "../../../pg/policy/mod.ts";
import type { HbaCheckSettings } from "./hba_check.ts";

/** The server that a session is routed to. */
export interface RoutingTarget {
  readonly member: MemberId;
  /** The primary's epoch; 0 for a standby. */
  readonly epoch: Epoch;
  readonly host: string;
  /** The advertised host, which its certificate must name. It stays when `host` is resolved. */
  readonly name: string;
  readonly port: number;
}

export function isPrimaryTarget(target: RoutingTarget | null): boolean {
  return target !== null && target.epoch > 0;
}

/** Why a standalone router cannot serve clients. Both texts are for a reader on an application's host. */
export interface RouterOutage {
  /** Continues a sentence, so it begins in lower case. */
  readonly cause: string;
  readonly hint: string;
}

/** Where new sessions may go, and which old ones may stay. */
export interface RoutingTable {
  /** What a standalone router tells its clients if it has no lease. Nodes do not set it. */
  readonly withoutLease?: RouterOutage;
  /** Set until a standalone router has learnt whether the servers use TLS. */
  readonly isTlsUnknown?: true;
  /** The epoch whose sessions on the primary may continue. 0 ends all of them. */
  readonly epoch: Epoch;
  /** Where new read-write sessions go. */
  readonly primary: RoutingTarget | null;
  /** Set while the primary has not been seen to commit for some seconds, so that a failover may be about to begin. */
  readonly isPrimarySilent?: boolean;
  /** Why there is no primary; empty if there is one. */
  readonly why: string;
  /** The targets of new read-only sessions, used round robin. */
  readonly standbys: readonly RoutingTarget[];
  /**
   * The other eligible standbys in groups, the nearest first. A router uses a group only if it cannot connect to any
   * nearer standby. An older release omits it.
   */
  readonly fartherStandbys?: readonly (readonly MemberId[])[];
  /** The target of read-only sessions while no standby qualifies. */
  readonly fallback: RoutingTarget | null;
  /** The members whose standby sessions may continue. */
  readonly readers: readonly MemberId[];
  /** The limit of concurrent logins through this router. */
  readonly maxLogins: number;
  /** The cluster's `failover_timeout`. */
  readonly failoverTimeoutMs: number;
  readonly hbaVersions: MemberHbaVersions;
  /** PostgreSQL's `ssl_…` parameters, which apply to the router's TLS too. */
  readonly tlsParameters: Readonly<Record<string, string>>;
  /** For the current and recent epochs, the LSN up to which their WAL is part of the primary's history. */
  readonly forks: Readonly<Record<Epoch, Lsn>>;
  /** The epochs whose unlogged relations the primary still has, because only clean restarts have followed them. */
  readonly keptUnlogged: readonly Epoch[];
  /** What the last primaries had in their unlogged relations when they shut down. */
  readonly unlogged: readonly UnloggedReport[];
  /** The planned stop of a server that is in progress, such as a switchover. */
  readonly stop: RoutedStop | null;
  /** How long sessions may wait for a major upgrade, beyond `wait_timeout`; 0 while none makes them wait. */
  readonly upgradeWaitMs: number;
  /** All servers, to which a cancel request may have to go. */
  readonly servers: readonly RoutingTarget[];
  /** The standbys that are not fit to serve readers. Empty while no other server is fit either. */
  readonly ineligible: readonly MemberId[];
  /** This node's own standby, if it is offered while there is no leader. */
  readonly lastResort: RoutingTarget | null;
}

/** A routing table, and the pg_hba rules that it names by version. */
export interface Routes {
  readonly table: RoutingTable;
  readonly hba: ReadonlyMap<number, string>;
  /** A standalone router learns this with its routes. A node's router has it from its configuration. */
  readonly security?: ServerSecurity | undefined;
}

/** How the servers authenticate clients, and are authenticated. */
export interface ServerSecurity {
  readonly access: HbaCheckSettings;
  /** What the router's CA file now contains; null if the servers do not use TLS. */
  readonly authority: string | null;
}

/** A planned stop, and what the routers do about it. */
export interface RoutedStop extends PlannedStop {
  /** Whether the stop waits only for the routers. */
  readonly isPrepared: boolean;
  /** Whether the routers may begin to hold their sessions, that is, to pause them between transactions. */
  readonly mayHold: boolean;
}

/** The table before anything is known. */
export const EMPTY_ROUTING_TABLE: RoutingTable = {
  epoch: 0,
  primary: null,
  why: "This node has not joined its cluster yet",
  standbys: [],
  fallback: null,
  readers: [],
  maxLogins: 0,
  failoverTimeoutMs: DEFAULT_FAILOVER_TIMEOUT_MS,
  hbaVersions: {},
  tlsParameters: {},
  forks: {},
  keptUnlogged: [],
  unlogged: [],
  stop: null,
  upgradeWaitMs: 0,
  servers: [],
  ineligible: [],
  lastResort: null,
};

/** For each member, the versions of the configuration whose pg_hba rules it may apply; 0 stands for a node's file. */
export type MemberHbaVersions = Readonly<Record<MemberId, readonly number[]>>;
