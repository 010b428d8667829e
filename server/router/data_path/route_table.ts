/**
 * The routing table, and the pure function that derives it from the replicated state and the agents' reports. A node
 * computes it on its main thread, and sends it to its router's loops and to standalone routers.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import {
  branchesOf,
  type ClusterState,
  type DatabaseNode,
  DEFAULT_FAILOVER_TIMEOUT_MS,
  type Epoch,
  failoverTimeoutMs,
  grantOf,
  type Locality,
  type MemberId,
  nearness,
  newestConfig,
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
  /** Set if the cluster rejects this standalone router, which therefore has no lease either. */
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
  /** Whether the stop waits only for the routers. */
  readonly isPrepared: boolean;
  /** Whether the routers may begin to hold their sessions. */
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
export function computeRoutingTable(
  state: ClusterState,
  observations: Observations,
  settings: RoutingSettings,
): RoutingTable {
  const { phase, members, upgrade } = state;
  const grant = "epoch" in phase ? grantOf(state, phase.epoch) : null;
  // The winner of a grant loses its read-only sessions; a sealing standby keeps them (R12, R19 in
  // docs/internals/rules.md).
  const winner = phase.kind === "sealing" ? 0 : grant?.winner.id ?? 0;
  const readers = [...members.keys()].filter((id) => id !== winner);
  const epoch = phase.kind === "open" ? phase.epoch : 0;
  const hbaVersions = hbaVersionsOf(state, observations);
  const parameters = newestConfig(state)?.parameters ?? {};
  const isUpgrading = upgrade?.stage === "paused" || upgrade?.stage === "committed";
  const common = {
    readers,
    maxLogins: settings.maxLogins > 0 ? settings.maxLogins : loginShareOf(state),
    failoverTimeoutMs: failoverTimeoutMs(state),
    hbaVersions,
    tlsParameters: Object.fromEntries(Object.entries(parameters).filter(([name]) => name.startsWith("ssl_"))),
    stop: routedStopOf(state, observations, settings.preparedMs),
    upgradeWaitMs: isUpgrading ? upgrade.maxPauseMs + UPGRADE_OPENING_MS : 0,
    servers: [...members.values()].map((member) => targetOf(member, member.id === winner ? epoch : 0)),
    lastResort: settings.lastResort === winner ? null : lastResortOf(state, observations, settings.lastResort),
  };
  const primaryMember = members.get(winner);
  if (epoch === 0 || !primaryMember) return { ...EMPTY_ROUTING_TABLE, ...common, why: whyClosed(state) };

  const report = observations.get(winner)?.report ?? null;
  const why = whyNotAccepting(winner, report, epoch, hbaVersions);
  const primary = why === "" ? targetOf(primaryMember, epoch) : null;

  const minReplayLsn = (report?.primary?.flushLsn ?? 0) - settings.maxLagBytes;
  const standbys = [...members.values()].filter((member) => {
    if (member.id === winner || isExcludedFromReads(member) || !(member.id in hbaVersions)) return false;
    const observed = observations.get(member.id);
    return observed?.agent === "alive" && observed.report !== null &&
      isFitForReads(observed.report, epoch, minReplayLsn);
  });
  const unfit = readers.filter((id) => !standbys.some((member) => member.id === id));
  const fallback = settings.readOnlyFallback ? primary : null;
  const isFallbackFit = fallback !== null && observations.get(winner)?.agent === "alive" && !report?.loginsRefused;

  return {
    ...common,
    ...lineageOf(state, epoch),
    unlogged: [...observations.values()].flatMap(({ report }) => report?.unlogged ?? []),
    unfit: standbys.length > 0 || isFallbackFit ? unfit : [],
    epoch,
    primary,
    why,
    standbys: nearestTo(members.get(settings.near ?? winner), standbys).map((member) => targetOf(member, 0)),
    fallback,
  };
}

/** Why the primary of an open epoch gets no new sessions yet; empty if it does. */
function whyNotAccepting(
  id: MemberId,
  report: AgentReport | null,
  epoch: Epoch,
  hbaVersions: MemberHbaVersions,
): string {
  const isOpen = report?.primary?.epoch === epoch && report.primary.open;
  if (!isOpen) return `Node ${id} has not opened yet`;
  return id in hbaVersions ? "" : `The pg_hba rules of node ${id} are not known here`;
}

function lastResortOf(
  { members }: ClusterState,
  observations: Observations,
  id: MemberId | null,
): RoutingTarget | null {
  if (id === null) return null;
  const member = members.get(id);
  const report = observations.get(id)?.report;
  const isReadable = report?.role === "standby" && !report.isClosed;
  return member && isReadable && !isExcludedFromReads(member) ? targetOf(member, 0) : null;
}

/** What the open epoch has inherited from earlier ones. That decides whether their held sessions may move to it. */
function lineageOf(state: ClusterState, openEpoch: Epoch): Pick<RoutingTable, "forks" | "keptUnlogged"> {
  const { upgrade } = state;
  const forks = branchesOf(state, openEpoch, MAX_FORKS);
  const timeline = grantOf(state, openEpoch)?.timeline;
  const keptUnlogged = [...forks.keys()].filter((epoch) => grantOf(state, epoch)?.timeline === timeline);

  // The upgraded database's first epoch continues the old one's last, with all of its commits.
  if (upgrade?.end && upgrade.systemId === state.systemId && forks.has(upgrade.epoch + 1)) {
    forks.set(upgrade.epoch, upgrade.end.checkpointLsn);
    if (keptUnlogged.includes(upgrade.epoch + 1)) keptUnlogged.push(upgrade.epoch);
  }

  // A standalone router gets the table as JSON, which has no infinity.
  const finiteForks = [...forks].map(([epoch, lsn]) => [epoch, Math.min(lsn, Number.MAX_SAFE_INTEGER)]);
  return { forks: Object.fromEntries(finiteForks), keptUnlogged };
}

function routedStopOf(state: ClusterState, observations: Observations, preparedMs: number): RoutedStop | null {
  const stop = plannedStopOf(state, observations);
  if (stop === null) return null;
  const isPrepared = isStopPrepared(state, observations);
  if (!isPrepared) return { ...stop, isPrepared, mayHold: false };
  const mayHold = isAnyRouterHolding(observations, stop) ||
    (areRoutersQuiet(observations, stop) && isTargetReady(state, observations, preparedMs));
  return { ...stop, isPrepared, mayHold };
}

/**
 * This router's share of login slots. All routers together leave half of max_connections to authenticated clients,
 * however many logins others start.
 */
function loginShareOf({ configs, members }: ClusterState): number {
  const configured = Number(configs.at(-1)?.parameters["max_connections"]);
  const maxConnections = configured > 0 ? configured : DEFAULT_MAX_CONNECTIONS;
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
function isExcludedFromReads({ tags, maintenance, leaving }: DatabaseNode): boolean {
  return tags.noloadbalance || maintenance || leaving;
}

function targetOf({ id, host, port }: DatabaseNode, epoch: Epoch): RoutingTarget {
  return { member: id, epoch, host, name: host, port };
}

function isFitForReads(
  { role, state, following, replayLsn, isClosed, loginsRefused, serverStop }: AgentReport,
  epoch: Epoch,
  minReplayLsn: number,
): boolean {
  const isAccepting = !isClosed && loginsRefused === undefined && !serverStop;
  const isStreaming = role === "standby" && state === "streaming" && following?.epoch === epoch && following.streaming;
  return isAccepting && isStreaming && replayLsn >= minReplayLsn;
}

/** For each member, the versions of the configuration whose pg_hba rules it may apply; 0 stands for a node's file. */
type MemberHbaVersions = Readonly<Record<MemberId, readonly number[]>>;

/**
 * Finds the rules that a client must pass on each member: the set that the member has reported, and the newest set,
 * which it may load at any moment. A member is left out while this node does not know the version that it reported.
 */
export function hbaVersionsOf(state: ClusterState, observations: Observations): MemberHbaVersions {
  const newest = newestConfig(state)?.version ?? 0;
  const versions: Record<MemberId, number[]> = {};
  for (const id of state.members.keys()) {
    const report = observations.get(id)?.report;
    const reported = report?.hbaVersion ?? newest;
    // A refused set is never applied, so it must keep no client out.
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

/** Returns the candidates whose failure domain is nearest to `origin`. */
export function nearestTo<P extends Locality>(origin: Locality | undefined, candidates: readonly P[]): P[] {
  const best = Math.max(...candidates.map((candidate) => nearness(origin, candidate)));
  return candidates.filter((candidate) => nearness(origin, candidate) === best);
}

/** Whether some router has begun to hold its sessions. The others then follow, whatever has changed since. */
function isAnyRouterHolding(observations: Observations, { id }: PlannedStop): boolean {
  return liveRouters(observations).some(({ stop, stage }) => stop === id && (stage === "holding" || stage === "held"));
}

/** Whether no router waits for a long transaction, so that none will hold its clients while another still waits. */
function areRoutersQuiet(observations: Observations, { id }: PlannedStop): boolean {
  return liveRouters(observations).every(({ stop, stage }) => stop === id && stage !== "waiting");
}
