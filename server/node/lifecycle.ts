import {
  every,
  formatHostPort,
  messageOf,
  systemClock,
} from "../../base/mod.ts";
import { encodeKvOperation } from "../../raft/machines/mod.ts";
import type { Leadership } from "../../raft/mod.ts";
import { createWatchHub, type WatcherView } from "../api/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import {
  createAudit,
  createLevelControl,
  type LevelControl,
  logger,
} from "../observe/mod.ts";
import { giveOrder } from "../peers/mod.ts";
import { startHa } from "../postgres/mod.ts";
import { NO_END, Problem } from "../request/mod.ts";
import {
  commonProtocol,
  encodeMemberInfo,
  encodePartOperation,
  isSameInfo,
  type MemberInfo,
  PROTOCOL,
} from "../state/mod.ts";
import { type Api, serveApi } from "./api_server.ts";
import {
  type Entry,
  type EntryOutcome,
  foundTogether,
  joinCluster,
} from "./bootstrap.ts";
import type { Teller } from "./event_recorder.ts";
import { createLeaseClock, TICK_INTERVAL_MS } from "./lease_clock.ts";
import { markRemoved, registerKey } from "./membership.ts";
import {
  closeKeys,
  contextOf,
  type Keys,
  type Node,
  openKeys,
  openNode,
  ownAddress,
} from "./node.ts";
import { lookRepeatedly, tellerOf } from "./node_events.ts";
import { ownKey } from "./peer_access.ts";
import { refuseTakenPorts } from "./port_checks.ts";
import { beginRouting } from "./routing.ts";
import {
  createSurface,
  NO_HOST,
  type NodeHost,
  renderMetrics,
  type Surface,
} from "./sql_services.ts";

/** How long a stop waits for the leadership transfer. */
const HAND_OVER_TIMEOUT_MS = 1000;
/** The retry interval for publishing this node's member info. */
const INTRODUCE_INTERVAL_MS = 500;
/** How many progress messages are remembered, to avoid logging them twice. */
const MAX_TOLD = 64;

const LOG = logger("node");

/** A running node. */
export interface RunningNode {
  /** The address of the API. */
  readonly api: { readonly hostname: string; readonly port: number };
  /** Controls the log level. */
  readonly logLevel: LevelControl;
  /** Resolves when the node has ended, with the error that ended it, or null. */
  readonly ended: Promise<Error | null>;
  /** Transfers leadership, closes all streams and releases all resources. */
  stop(options?: { readonly withPostgres: boolean }): Promise<void>;
}

/**
 * Starts a node: opens its directory, serves its API, bootstraps or joins the cluster, and runs as a member.
 *
 * @param config The node's configuration.
 * @param version The program's version.
 * @param host The logging controls of the process.
 * @returns The node. Its API already responds, but it may still wait for its peers.
 */
export async function startNode(
  config: NodeConfig,
  version: string,
  host: NodeHost = NO_HOST,
): Promise<RunningNode> {
  refuseTakenPorts(config);
  const keys = await openKeys(config);
  try {
    return await startWith(keys, config, version, host);
  } catch (error) {
    await closeKeys(keys);
    throw error;
  }
}

async function startWith(
  keys: Keys,
  config: NodeConfig,
  version: string,
  host: NodeHost,
): Promise<RunningNode> {
  const { node, isEmpty } = await openNode(config, version, keys);
  const serving = await beginServing(node, host, () => void endOnce(null));
  const { teller, surface, api, logLevel } = serving;
  node.metrics.start();
  lookRepeatedly(node, teller);
  const listening = surface.listen();
  const entering = listening.then(() => enter(node, teller, isEmpty));
  const taking = entering.then((outcome) =>
    takePart(node, { ...surface, teller }, outcome)
  );
  const ended = Promise.withResolvers<Error | null>();
  let { onStop } = config.postgresql;
  const end = async (error: Error | null): Promise<void> => {
    node.stopping.abort();
    await listening.catch(() => {});
    await Promise.all([api.stop(), surface.stop()]);
    await stopParts(node, onStop);
    await closeKeys(keys);
    node.metrics.stop();
    ended.resolve(error);
  };
  let ending: Promise<void> | null = null;
  const endOnce = (error: Error | null): Promise<void> => ending ??= end(error);
  taking.catch((error) => {
    if (!node.stopping.signal.aborted) endOnce(error);
  });
  node.raft.stopped.then((error) => {
    node.raftRuns = false;
    return endOnce(error);
  });
  return {
    api: { hostname: api.hostname, port: api.port },
    logLevel,
    ended: ended.promise,
    async stop(options): Promise<void> {
      if (options?.withPostgres) onStop = "stop";
      node.stopping.abort();
      // Do not interrupt a bootstrap halfway. All later steps end when the Raft server stops.
      await entering.catch(() => {});
      await endOnce(null);
      await taking.catch(() => {});
    },
  };
}

/** The services that serve clients and record events. */
interface Serving {
  readonly logLevel: LevelControl;
  readonly teller: Teller;
  readonly surface: Surface;
  readonly api: Api;
}

async function beginServing(
  node: Node,
  host: NodeHost,
  stopNode: () => void,
): Promise<Serving> {
  const { log } = node.config;
  const teller = tellerOf(node);
  const context = contextOf(node, {
    logLevel: createLevelControl(log.level, host.setLevel),
    picture: teller.picture,
  });
  const audit = createAudit(log.audit);
  const hub = createWatchHub(context);
  const watchers = (): readonly WatcherView[] => hub.list();
  const parts = { host, audit, watchers, stopNode };
  const surface = createSurface(node, context, parts);
  try {
    // Report a port conflict before other members rely on this node.
    await beginRouting(node);
    const renderMetrics = (): Promise<string> => metricsOf(node, surface);
    const api = await serveApi(node, context, { audit, hub, renderMetrics });
    const { hostname, port } = api;
    LOG.info("Serving the API", { address: `${hostname}:${port}` });
    return { logLevel: context.logLevel, teller, surface, api };
  } catch (error) {
    await surface.stop();
    await stopParts(node);
    throw error;
  }
}

async function stopParts(
  node: Node,
  onStop = node.config.postgresql.onStop,
): Promise<void> {
  await node.router?.stop();
  // Stop before Raft: the agent must still report that PostgreSQL keeps running without it.
  await node.ha?.stop(onStop);
  await node.raft.stop({ timeoutMs: HAND_OVER_TIMEOUT_MS });
  // If Raft never started, it does not stop the transport.
  await node.relay.http().stop();
}

/** Bootstraps the cluster if there is none, and starts the Raft server. */
async function enter(
  node: Node,
  teller: Teller,
  isEmpty: boolean,
): Promise<EntryOutcome> {
  const { raft } = node;
  const outcome = isEmpty ? await foundTogether(entryOf(node)) : "founded";
  if (outcome === "stopped") return outcome;
  await raft.start();
  node.raftRuns = true;
  watch(node, teller);
  // A node that stopped after it was added, but before it received the membership, must join again.
  return raft.status().members.length === 0 ? "must_join" : outcome;
}

/** The services that are notified of changes once the node is a member. */
type Listeners = Surface & { readonly teller: Teller };

async function takePart(
  node: Node,
  surface: Listeners,
  outcome: EntryOutcome,
): Promise<void> {
  const { config } = node;
  if (outcome === "must_join") {
    node.stage = "joining";
    LOG.info("Joining a cluster", { cluster: config.cluster.name });
    await joinCluster(entryOf(node), () => isMember(node));
  }
  if (node.stopping.signal.aborted) return;
  // The node may already know that it was removed.
  if (node.stage !== "removed") {
    node.stage = "running";
    node.waitingFor = null;
  }
  node.raft.onChange(() => {
    if (!node.stopping.signal.aborted) surface.groupChanged();
  });
  surface.groupChanged();
  tellTime(node);
  await beginHa(node, surface);
  await introduce(node);
  await registerKey(node);
}

/** Renders `/metrics`, unless metrics are disabled. */
async function metricsOf(
  node: Node,
  { settings }: Surface,
): Promise<string> {
  if (!settings.live.metricsEnabled) {
    throw new Problem(
      "not_found",
      "pgraft.metrics_enabled is off on this node",
    );
  }
  return await renderMetrics(node);
}

/** Advances the lease clock whenever this node is the leader, until the node stops. */
function tellTime({ raft, machine, stopping: { signal } }: Node): void {
  const { kv } = machine;
  const clock = systemClock();
  const beat = createLeaseClock({
    nowMs: () => clock.nowMs(),
    clockMs: () => kv.clockMs(),
    isNeeded: () => kv.leaseCount() > 0 && raft.leadership().role === "leader",
    tick: async (fromMs, byMs) => {
      const data = encodePartOperation({
        part: "kv",
        once: null,
        data: encodeKvOperation({ type: "tick", fromMs, byMs }),
      });
      await raft.proposeOperation({ kind: "custom", data }, { forward: false });
    },
  });
  let isBusy = false;
  const timer = every(clock, TICK_INTERVAL_MS, async () => {
    if (isBusy) return;
    isBusy = true;
    // The next leader measures again. A lost tick only makes leases last longer.
    await beat().catch(() => {});
    isBusy = false;
  });
  signal.addEventListener("abort", timer.cancel, { once: true });
}

/** Starts managing PostgreSQL. The node must be a member first, or its reports do not count. */
async function beginHa(
  node: Node,
  { settings, keeper, teller }: Listeners,
): Promise<void> {
  const { config, raft, local, relay, machine } = node;
  await settings.prepare();
  node.ha = await startHa({
    config,
    raft,
    local,
    clock: systemClock(),
    http: () => relay.http(),
    state: () => machine.cluster(),
    isRemoved: () => node.stage === "removed",
    protocol: () => commonProtocol(machine.members(), raft.status().members),
    electionTimeoutMs: () => settings.live.electionTimeoutMs,
    configurationLoaded(): void {
      settings.configurationLoaded();
      keeper?.serverSeen();
    },
    takeReloadWish: () => settings.takeReloadWish(),
    onNews(): void {
      node.router?.poke();
      teller.lookAtPostgres();
    },
  });
}

function entryOf(node: Node): Entry {
  const { config, identity } = node;
  const told = new Set<string>();
  return {
    // Nodes that disagree on cluster.adopt must not bootstrap together.
    clusterId: config.cluster.adopt
      ? `${identity.clusterId}, adopting`
      : identity.clusterId,
    own: {
      id: config.node.id,
      incarnation: identity.incarnation,
      address: formatHostPort(ownAddress(config)),
      key: ownKey(node.access),
    },
    members: config.cluster.members.map(({ id, address }) => ({
      id,
      address: formatHostPort(address),
    })),
    join: config.cluster.join.map(formatHostPort),
    directory: config.node.dataDir,
    http: node.relay.http(),
    raft: node.raft,
    clock: systemClock(),
    signal: node.stopping.signal,
    hear: (roster) => node.relay.hear(roster),
    progress: (waitingFor) => {
      node.waitingFor = waitingFor;
      if (waitingFor === null || told.has(waitingFor)) return;
      // Several peers are asked in turn: log each distinct message once.
      if (told.size === MAX_TOLD) told.clear();
      told.add(waitingFor);
      LOG.info(waitingFor);
    },
    know: (answer) => node.founding = answer,
  };
}

function isMember({ raft, config, identity }: Node): boolean {
  return raft.status().members.some(({ id, incarnation }) =>
    id === config.node.id && incarnation === identity.incarnation
  );
}

const ROLES: Readonly<Record<Leadership["role"], string>> = {
  follower: "a follower",
  pre_candidate: "asking for an election",
  candidate: "a candidate",
  leader: "the leader",
};

/** Logs and counts what changes in the group. */
function watch(node: Node, teller: Teller): void {
  const { raft, metrics } = node;
  let last: Pick<Leadership, "term" | "leaderId" | "role"> = {
    term: 0,
    leaderId: 0,
    role: "follower",
  };
  const look = (): void => {
    if (node.stopping.signal.aborted) return;
    // This runs for every batch of puts, and a full status() would cost as much as a put.
    const now = raft.leadership();
    metrics.sawLeader(now);
    const { term, leaderId, role } = now;
    if (leaderId !== last.leaderId || role !== last.role) {
      const leader = leaderId === 0 ? "no leader" : `leader ${leaderId}`;
      LOG.info(`This node is ${ROLES[role]}, ${leader}`, { term });
    }
    last = { term, leaderId, role };
    followRemoval(node, now);
    teller.look();
    node.router?.applied();
  };
  raft.onChange(look);
}

function followRemoval(node: Node, { removedAt }: Leadership): void {
  if (removedAt !== 0) markRemoved(node);
}

/** Publishes this node's name, API address and version, unless the cluster already has them. */
async function introduce(node: Node): Promise<void> {
  const { config, machine, raft, version, stopping } = node;
  const info: MemberInfo = {
    id: config.node.id,
    name: config.node.name,
    api: formatHostPort(config.api.advertise),
    kind: config.postgresql.managed ? "data" : "witness",
    version,
    protocol: PROTOCOL,
  };
  const data = encodePartOperation({
    part: "members",
    once: null,
    data: encodeMemberInfo(info),
  });
  while (!stopping.signal.aborted && node.stage === "running") {
    try {
      await announceAddress(node);
      await raft.read(() => {});
      if (isSameInfo(machine.members().get(info.id), info)) return;
      await raft.proposeOperation({ kind: "config_change", data });
      return;
    } catch (error) {
      LOG.debug("Could not publish this node's member info yet", {
        reason: messageOf(error),
      });
      await whenChanged(node, INTRODUCE_INTERVAL_MS);
    }
  }
}

/** After an address change the leader cannot reach this node, so the node reports its new address. */
async function announceAddress(node: Node): Promise<void> {
  const { config, raft, identity, relay } = node;
  const { id } = config.node;
  const address = formatHostPort(ownAddress(config));
  const own = raft.status().members.find((member) => member.id === id);
  if (!own || own.address === address) return;
  const { incarnation } = identity;
  await giveOrder(relay.http(), raft, id, {
    kind: "join",
    id,
    incarnation,
    address,
  }, NO_END);
  LOG.info("Published this node's new address", { address });
}

/** Waits for a Raft change, the timeout or the node's stop. */
async function whenChanged(
  { raft, stopping }: Node,
  timeoutMs: number,
): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const timer = setTimeout(resolve, timeoutMs);
  const end = (): void => resolve();
  const forget = raft.onChange(end);
  stopping.signal.addEventListener("abort", end);
  await promise;
  clearTimeout(timer);
  forget();
  stopping.signal.removeEventListener("abort", end);
}
