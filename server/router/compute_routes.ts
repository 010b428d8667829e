/**
 * The pure function that derives the routing table from the replicated state and the agents' reports.
 *
 * A *planned stop* is a switchover or a restart of the primary. Routers *hold* (pause) their sessions during it, and
 * then move them to the next primary.
 *
 * @module
 */
import {
  activeSite,
  branchesOf,
  type ClusterState,
  type DatabaseNode,
  type Epoch,
  failoverTimeoutMs,
  grantOf,
  type Locality,
  type MemberId,
  nearness,
  newestConfig,
} from "../../pg/cluster/mod.ts";
import {
  type AgentReport,
  hasRecentCommit,
  isStopPrepared,
  isTargetReady,
  liveRouters,
  type Observations,
  type PlannedStop,
  plannedStopOf,
} from "../../pg/policy/mod.ts";
import {
  EMPTY_ROUTING_TABLE,
  type MemberHbaVersions,
  type RoutedStop,
  type RoutingTable,
  type RoutingTarget,
} from "./data_path/route_table.ts";
import { hbaVersionsOf } from "./hba_versions.ts";

/** A session that is held for longer than this many epochs does not move. */
const MAX_FORKS = 8;
/** How long sessions wait for the new version to open, after the longest pause. */
const UPGRADE_OPENING_MS = 60_000;
/** PostgreSQL's default. */
const DEFAULT_MAX_CONNECTIONS = 100;
/** With fewer slots, one unresponsive client would block others. */
const MIN_LOGINS = 4;

/** The epoch of a standby target, and of a table without a primary. */
const NO_EPOCH = 0;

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
  /** The member beside which the router runs. Without one, readers go to all standbys in the primary's site. */
  readonly near?: MemberId | undefined;
  /** How long the planned stop has been prepared, that is, waiting only for its target and the routers. */
  readonly preparedMs: number;
}

/**
 * Computes the routing table. Only the replicated state decides which sessions continue: the start of the next epoch
 * ends the primary's sessions as soon as this node applies it. A report can only hold back new sessions, or declare a
 * standby ineligible.
 */
export function computeRoutingTable(
  state: ClusterState,
  observations: Observations,
  settings: RoutingSettings,
): RoutingTable {
  const { phase, members, upgrade } = state;
  // The winner loses its read-only sessions: after its promotion they could write, or read rows that no standby has
  // (R19). Sealing only disconnects a standby from its upstream, so the other members keep theirs (R12).
  const winner = grantWinnerOf(state);
  const readers = [...members.keys()].filter((id) => id !== winner);
  const epoch = phase.kind === "open" ? phase.epoch : NO_EPOCH;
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
    servers: [...members.values()].map((member) => targetOf(member, member.id === winner ? epoch : NO_EPOCH)),
    lastResort: settings.lastResort === winner ? null : lastResortOf(state, observations, settings.lastResort),
  };
  const primaryMember = members.get(winner);
  if (epoch === NO_EPOCH || !primaryMember) return { ...EMPTY_ROUTING_TABLE, ...common, why: whyNoPrimary(state) };

  const report = observations.get(winner)?.report ?? null;
  const why = whyNotAccepting(winner, report, epoch, hbaVersions);
  const primary = why === "" ? targetOf(primaryMember, epoch) : null;

  // While the primary's position is unknown, no standby is excluded for its lag.
  const minReplayLsn = (report?.primary?.flushLsn ?? 0) - settings.maxLagBytes;
  const standbys = [...members.values()].filter((member) => {
    if (member.id === winner || isExcludedFromReads(member)) return false;
    // The router checks clients against the server's pg_hba rules, so it must know them.
    if (!(member.id in hbaVersions)) return false;
    const observed = observations.get(member.id);
    // The last report of an unreachable agent may be outdated.
    if (observed?.agent !== "alive" || observed.report === null) return false;
    return isFitForReads(observed.report, epoch, minReplayLsn);
  });
  const ineligible = readers.filter((id) => !standbys.some((member) => member.id === id));
  const fallback = settings.readOnlyFallback ? primary : null;
  const isFallbackFit = fallback !== null && observations.get(winner)?.agent === "alive" && !report?.loginsRefused;
  // Standbys are declared ineligible only if their sessions have a better server to go to.
  const hasFitServer = standbys.length > 0 || isFallbackFit;
  const [nearest = [], ...farther] = groupByNearness(readersOrigin(state, settings), standbys);

  return {
    ...common,
    ...lineageOf(state, epoch),
    unlogged: [...observations.values()].flatMap(({ report }) => report?.unlogged ?? []),
    ineligible: hasFitServer ? ineligible : [],
    epoch,
    primary,
    isPrimarySilent: !hasRecentCommit(observations, winner),
    why,
    standbys: nearest.map((member) => targetOf(member, NO_EPOCH)),
    fartherStandbys: farther.map((group) => group.map(({ id }) => id)),
    fallback,
  };
}

/** Where a router's readers are taken to be. A standalone router's zone and site are unknown. */
function readersOrigin(state: ClusterState, { near }: RoutingSettings): Locality | undefined {
  if (near !== undefined) return state.members.get(near);
  const site = activeSite(state);
  return site === null ? undefined : { site };
}

/** The member that is the primary, or is being promoted; 0 while none is chosen. */
function grantWinnerOf(state: ClusterState): MemberId {
  const { phase } = state;
  if (!("epoch" in phase) || phase.kind === "sealing") return 0;
  return grantOf(state, phase.epoch)?.winner.id ?? 0;
}

function whyNoPrimary({ phase }: ClusterState): string {
  switch (phase.kind) {
    case "unformed":
    case "bootstrapping":
      return "The cluster is bootstrapping";
    case "sealing":
      return "A primary change is in progress";
    case "granted":
      return "The new primary is being promoted";
    case "open":
      return "The primary was removed from the cluster";
  }
}

/** Why the primary of an open epoch gets no new sessions yet; empty if it does. */
function whyNotAccepting(
  id: MemberId,
  report: AgentReport | null,
  epoch: Epoch,
  hbaVersions: MemberHbaVersions,
): string {
  const isOpen = report?.primary?.epoch === epoch && report.primary.open;
  if (!isOpen) return `Node ${id} is not accepting connections yet`;
  return id in hbaVersions ? "" : `The router has not received the pg_hba rules of node ${id}`;
}

function targetOf({ id, host, port }: DatabaseNode, epoch: Epoch): RoutingTarget {
  return { member: id, epoch, host, name: host, port };
}

/** Whether a member is excluded from new read-only sessions. */
function isExcludedFromReads({ tags, maintenance, leaving }: DatabaseNode): boolean {
  return tags.noloadbalance || maintenance || leaving;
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

/** Groups the candidates by how near their failure domain is to `origin`, the nearest first. */
export function groupByNearness<P extends Locality>(origin: Locality | undefined, candidates: readonly P[]): P[][] {
  const groups = Map.groupBy(candidates, (candidate) => nearness(origin, candidate));
  return [...groups].sort(([a], [b]) => b - a).map(([, group]) => group);
}

/** The standby that serves reads while there is no Raft leader. It must accept sessions, but need not be streaming. */
function lastResortOf(
  { members }: ClusterState,
  observations: Observations,
  id: MemberId | null,
): RoutingTarget | null {
  if (id === null) return null;
  const member = members.get(id);
  const report = observations.get(id)?.report;
  const isReadable = report?.role === "standby" && !report.isClosed;
  return member && isReadable && !isExcludedFromReads(member) ? targetOf(member, NO_EPOCH) : null;
}

/**
 * What the open epoch has inherited from earlier ones, which decides whether their held sessions may move to it.
 * `forks` tells up to which LSN each epoch's WAL is in the primary's history. `keptUnlogged` lists the epochs whose
 * unlogged relations the primary still has.
 */
function lineageOf(state: ClusterState, openEpoch: Epoch): Pick<RoutingTable, "forks" | "keptUnlogged"> {
  const { upgrade } = state;
  const forks = branchesOf(state, openEpoch, MAX_FORKS);
  const timeline = grantOf(state, openEpoch)?.timeline;
  // An unchanged timeline means that the primary has only restarted since, and no standby was promoted.
  const keptUnlogged = [...forks.keys()].filter((epoch) => grantOf(state, epoch)?.timeline === timeline);

  // The upgraded database's first epoch continues the old one's last, with all of its commits.
  const runsUpgradedDatabase = upgrade?.systemId === state.systemId;
  if (upgrade?.end && runsUpgradedDatabase && forks.has(upgrade.epoch + 1)) {
    forks.set(upgrade.epoch, upgrade.end.checkpointLsn);
    if (keptUnlogged.includes(upgrade.epoch + 1)) keptUnlogged.push(upgrade.epoch);
  }

  // A standalone router gets the table as JSON, which has no infinity.
  const finiteForks = [...forks].map(([epoch, lsn]) => [epoch, Math.min(lsn, Number.MAX_SAFE_INTEGER)]);
  return { forks: Object.fromEntries(finiteForks), keptUnlogged };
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

/** The planned stop, if any, and whether the routers may hold their sessions for it yet. */
function routedStopOf(state: ClusterState, observations: Observations, preparedMs: number): RoutedStop | null {
  const stop = plannedStopOf(state, observations);
  if (stop === null) return null;
  const isPrepared = isStopPrepared(state, observations);
  if (!isPrepared) return { ...stop, isPrepared, mayHold: false };
  if (isAnyRouterHolding(observations, stop)) return { ...stop, isPrepared, mayHold: true };
  // Clients wait from the moment that they are held, so begin only when nothing else would delay the stop.
  const mayHold = areRoutersQuiet(observations, stop) && isTargetReady(state, observations, preparedMs);
  return { ...stop, isPrepared, mayHold };
}

/** Whether some router has begun to hold its sessions. The others then follow, whatever has changed since. */
function isAnyRouterHolding(observations: Observations, { id }: PlannedStop): boolean {
  return liveRouters(observations).some(({ stop, stage }) => stop === id && (stage === "holding" || stage === "held"));
}

/** Whether no router waits for a long transaction, so that none will hold its clients while another still waits. */
function areRoutersQuiet(observations: Observations, { id }: PlannedStop): boolean {
  return liveRouters(observations).every(({ stop, stage }) => stop === id && stage !== "waiting");
}
