import type { Lsn } from "../../../base/mod.ts";
import {
  branchesOf,
  type ClusterState,
  type DataMember,
  DEFAULT_FAILOVER_TIMEOUT_MS,
  type Epoch,
  failoverTimeoutMs,
  grantOf,
  type MemberId,
  nearness,
  newestConfig,
  type Place,
} from "../../../pg/cluster/mod.ts";
import {
  type AgentReport,
  isStopPrepared,
  isTargetReady,
  liveRouters,
  type Observations,
  type PlannedStop,
  plannedStopOf,
  type UnloggedReport,
} from "../../../pg/policy/mod.ts";

/** A session that is held for longer than this many epochs does not move. */
const MAX_FORKS = 8;
/** How long sessions wait for the new version to open, after the longest pause. */
const UPGRADE_OPENING_MS = 60_000;
/** PostgreSQL's default. */
const DEFAULT_MAX_CONNECTIONS = 100;
/** With fewer slots, one unresponsive client would block others. */
const MIN_LOGINS = 4;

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

/** Where new sessions may go, and which old ones may stay. */
export interface RoutingTable {
  /** The cluster rejects this standalone router, which therefore has no lease either. */
  readonly isRejected?: true;
  /** The epoch whose sessions on the primary may continue. 0 ends all of them. */
  readonly epoch: Epoch;
  /** Where new read-write sessions go. */
  readonly primary: RoutingTarget | null;
  /** Why there is no primary; empty if there is one. */
  readonly why: string;
  /** The targets of new read-only sessions, used round robin. */
  readonly standbys: readonly RoutingTarget[];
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
  /** For the open epoch and the last ones before it, how far their WAL is in the primary's history. */
  readonly forks: Readonly<Record<Epoch, Lsn>>;
  /** The epochs whose unlogged relations the primary still has, because it has only restarted since (R42). */
  readonly keptUnlogged: readonly Epoch[];
  /** What the last primaries had in their unlogged relations when they shut down. */
  readonly unlogged: readonly UnloggedReport[];
  readonly stop: RoutedStop | null;
  /** How long sessions may wait for a major upgrade, beyond `wait_timeout`; 0 while none makes them wait. */
  readonly upgradeWaitMs: number;
  /** All servers, to which a cancel request may have to go. */
  readonly servers: readonly RoutingTarget[];
  /** The standbys that are not fit to serve readers. Empty while no other server is fit either. */
  readonly unfit: readonly MemberId[];
  /** This node's own standby, if it is offered while there is no leader. */
  readonly lastResort: RoutingTarget | null;
}

/** A routing table, and the pg_hba rules that it names by version. */
export interface Routes {
  readonly table: RoutingTable;
  readonly hba: ReadonlyMap<number, string>;
}

/** A planned stop, and what the routers do about it. */
interface RoutedStop extends PlannedStop {
  readonly isPrepared: boolean;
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
  unfit: [],
  lastResort: null,
};

/** The settings that affect routing. */
export interface RoutingSettings {
  /** A standby that is further behind is not fit to serve readers. */
  readonly maxLagBytes: number;
  /** Whether readers go to the primary while no standby qualifies. */
  readonly readOnlyFallback: boolean;
  /** How many sessions may be logging in at once; 0 for this router's share. */
  readonly maxLogins: number;
  /** The member whose standby takes readers even if it does not stream; null for none. */
  readonly lastResort: MemberId | null;
  /** The member beside which the router runs. Its readers go to the nearest standbys. */
  readonly near?: MemberId;
  /** How long the planned stop has been prepared. */
  readonly preparedMs: number;
}

/**
 * Computes the routing table. Only the replicated state decides which sessions continue: an attempt on the next epoch
 * ends the primary's sessions as soon as this node applies it. A report can only hold back new sessions, or declare a
 * standby unfit.
 */
export function computeRoutingTable(state: ClusterState, seen: Observations, rules: RoutingSettings): RoutingTable {
  const { phase, members, upgrade } = state;
  const grant = "epoch" in phase ? grantOf(state, phase.epoch) : null;
  // The winner of a grant loses its read-only sessions; a sealing standby keeps them (R12, R19 in
  // docs/internals/rules.md).
  const winner = phase.kind === "sealing" ? 0 : grant?.winner.id ?? 0;
  const readers = [...members.keys()].filter((id) => id !== winner);
  const epoch = phase.kind === "open" ? phase.epoch : 0;
  const maxLogins = rules.maxLogins > 0 ? rules.maxLogins : loginShareOf(state);
  const hbaVersions = hbaVersionsOf(state, seen);
  const parameters = newestConfig(state)?.parameters ?? {};
  const own = members.get(rules.lastResort ?? 0);
  const ownReport = seen.get(rules.lastResort ?? 0)?.report;
  const isReadable = ownReport?.role === "standby" && !ownReport.isClosed;
  const always = {
    readers,
    maxLogins,
    failoverTimeoutMs: failoverTimeoutMs(state),
    hbaVersions,
    tlsParameters: Object.fromEntries(Object.entries(parameters).filter(([name]) => name.startsWith("ssl_"))),
    stop: routedStopOf(state, seen, rules.preparedMs),
    upgradeWaitMs: upgrade?.stage === "paused" || upgrade?.stage === "committed"
      ? upgrade.maxPauseMs + UPGRADE_OPENING_MS
      : 0,
    servers: [...members.values()].map((one) => targetOf(one, one.id === winner ? epoch : 0)),
    lastResort: own && isReadable && readers.includes(own.id) && !isExcludedFromReads(own) ? targetOf(own, 0) : null,
  };
  const member = members.get(winner);
  if (epoch === 0 || !member) return { ...EMPTY_ROUTING_TABLE, ...always, why: whyClosed(state) };
  const report = seen.get(winner)?.report ?? null;
  const isOpen = report?.primary?.epoch === epoch && report.primary.open;
  const primary = isOpen && winner in hbaVersions ? targetOf(member, epoch) : null;
  const flushLsn = report?.primary?.flushLsn ?? 0;
  const standbys = [...members.values()].filter((one) => {
    if (one.id === winner || isExcludedFromReads(one)) return false;
    if (!(one.id in hbaVersions)) return false;
    const about = seen.get(one.id);
    return about?.agent === "alive" && about.report !== null &&
      mayRead(about.report, epoch, flushLsn - rules.maxLagBytes);
  });
  const unfit = readers.filter((id) => !standbys.some((one) => one.id === id));
  const fallback = rules.readOnlyFallback ? primary : null;
  const isFallbackFit = fallback !== null && seen.get(winner)?.agent === "alive" && !report?.loginsRefused;
  const forks = branchesOf(state, epoch, MAX_FORKS);
  const keptUnlogged = [...forks.keys()].filter((one) => grantOf(state, one)?.timeline === grant?.timeline);
  // The upgraded database's first epoch continues the old one's last, with all of its commits.
  if (upgrade?.end && upgrade.systemId === state.systemId && forks.has(upgrade.epoch + 1)) {
    forks.set(upgrade.epoch, upgrade.end.checkpointLsn);
    if (keptUnlogged.includes(upgrade.epoch + 1)) keptUnlogged.push(upgrade.epoch);
  }
  return {
    ...always,
    // A standalone router gets the table as JSON, which has no infinity.
    forks: Object.fromEntries([...forks].map(([one, lsn]) => [one, Math.min(lsn, Number.MAX_SAFE_INTEGER)])),
    keptUnlogged,
    unlogged: [...seen.values()].flatMap(({ report }) => report?.unlogged ?? []),
    unfit: standbys.length > 0 || isFallbackFit ? unfit : [],
    epoch,
    primary,
    why: primary
      ? ""
      : isOpen
      ? `The pg_hba rules of node ${winner} are not known here`
      : `Node ${winner} has not opened yet`,
    standbys: nearestTo(members.get(rules.near ?? winner), standbys).map((one) => targetOf(one, 0)),
    fallback,
  };
}

function routedStopOf(state: ClusterState, seen: Observations, preparedMs: number): RoutedStop | null {
  const stop = plannedStopOf(state, seen);
  if (stop === null) return null;
  const isPrepared = isStopPrepared(state, seen);
  const mayHold = isPrepared &&
    (isAnyRouterHolding(seen, stop) || areRoutersQuiet(seen, stop) && isTargetReady(state, seen, preparedMs));
  return { ...stop, isPrepared, mayHold };
}

/**
 * This router's share of login slots. All routers together leave half of max_connections to authenticated clients,
 * however many logins others start.
 */
function loginShareOf({ configs, members }: ClusterState): number {
  const given = Number(configs.at(-1)?.parameters["max_connections"]);
  const maxConnections = given > 0 ? given : DEFAULT_MAX_CONNECTIONS;
  const share = Math.floor(maxConnections / 2 / members.size);
  return Math.max(MIN_LOGINS, share);
}

function whyClosed({ phase }: ClusterState): string {
  switch (phase.kind) {
    case "unformed":
    case "bootstrapping":
      return "The database is being made";
    case "sealing":
      return `The primary is lost or being changed; epoch ${phase.epoch} begins`;
    case "granted":
      return `Epoch ${phase.epoch} is about to open`;
    case "open":
      return "The primary is no member any more";
  }
}

/** Whether a member is excluded from new read-only sessions. */
function isExcludedFromReads({ tags, maintenance, leaving }: DataMember): boolean {
  return tags.noloadbalance || maintenance || leaving;
}

function targetOf({ id, host, port }: DataMember, epoch: Epoch): RoutingTarget {
  return { member: id, epoch, host, name: host, port };
}

function mayRead(
  { role, state, following, replayLsn, isClosed, loginsRefused, serverStop }: AgentReport,
  epoch: Epoch,
  leastLsn: number,
): boolean {
  return role === "standby" && state === "streaming" && !isClosed && loginsRefused === undefined && !serverStop &&
    following?.epoch === epoch &&
    following.streaming && replayLsn >= leastLsn;
}

/** For each member, the versions of the configuration whose pg_hba rules it may apply; 0 stands for a node's file. */
type MemberHbaVersions = Readonly<Record<MemberId, readonly number[]>>;

/**
 * Finds the rules that a client must pass on each member: the set that the member has reported, and the newest set,
 * which it may load at any moment. A member is left out while this node does not know the version that it reported.
 */
export function hbaVersionsOf(state: ClusterState, seen: Observations): MemberHbaVersions {
  const newest = newestConfig(state)?.version ?? 0;
  const versions: Record<MemberId, number[]> = {};
  for (const id of state.members.keys()) {
    const report = seen.get(id)?.report;
    const reported = report?.hbaVersion ?? newest;
    // A refused set does not come into force, so it must keep no client out.
    const next = report?.hbaRefusedVersion === newest ? reported : newest;
    const isKnown = reported === 0 || state.configs.some(({ version }) => version === reported);
    if (isKnown) versions[id] = [...new Set([reported, next])];
  }
  return versions;
}

/** Returns the text of each set of the cluster's rules that some member may apply, by version. */
export function hbaTextsOf({ configs }: ClusterState, versions: MemberHbaVersions): ReadonlyMap<number, string> {
  const used = new Set(Object.values(versions).flat());
  return new Map(
    configs.filter(({ version }) => used.has(version)).map(({ version, hba }) => [
      version,
      hba.map(({ rule }) => rule).join("\n"),
    ]),
  );
}

/** Those of the places that are nearest to one. */
export function nearestTo<P extends Place>(own: Place | undefined, places: readonly P[]): P[] {
  const best = Math.max(...places.map((one) => nearness(own, one)));
  return places.filter((one) => nearness(own, one) === best);
}

/** Whether some router has begun to hold its sessions. The others then follow, whatever has changed since. */
function isAnyRouterHolding(observations: Observations, { id }: PlannedStop): boolean {
  return liveRouters(observations).some(({ stop, stage }) => stop === id && (stage === "holding" || stage === "held"));
}

/** Whether no router waits for a long transaction, so that none will hold its clients while another still waits. */
function areRoutersQuiet(observations: Observations, { id }: PlannedStop): boolean {
  return liveRouters(observations).every(({ stop, stage }) => stop === id && stage !== "waiting");
}
