import {
  every,
  formatHostPort,
  type HostPort,
  messageOf,
  present,
  systemClock,
  withTimeout,
} from "../base/mod.ts";
import type { ClusterState } from "../pg/cluster/mod.ts";
import type { Leadership } from "../raft/mod.ts";
import { WIRE_VERSION } from "../raft/transport/mod.ts";
import { backupsToJson } from "./backup/routes.ts";
import { startNodeBackups } from "./backup/service.ts";
import type { NodeContext } from "./context.ts";
import { startHa } from "./ha/ha.ts";
import { runScheduledJobs } from "./ha/jobs.ts";
import { availabilityOf } from "./ha/status.ts";
import { createAskMember, createMemberAnswers } from "./health/answers.ts";
import {
  createNodeEventRecorder,
  type EventRecorder,
  RAFT_ROLE_WORDS,
  startEventPolling,
} from "./health/events.ts";
import { createClusterMonitor } from "./health/monitor.ts";
import { monitorCluster } from "./health/overview.ts";
import { notReadyReason, postgresNotReadyReason } from "./health/routes.ts";
import { createLeaseClock, TICK_INTERVAL_MS } from "./kv/lease_clock.ts";
import { encodeKvOperation } from "./kv/operation.ts";
import { createWatchHub, type WatcherView } from "./kv/watch.ts";
import {
  bootstrapCluster,
  configAfterRestore,
  forgetRestoreOnceFounded,
  joinCluster,
  type JoinContext,
  type JoinOutcome,
  refuseSecondBootstrap,
  removeBootstrapFile,
} from "./members/bootstrap.ts";
import { checkPortsAvailable } from "./members/host_checks.ts";
import {
  announceAddress,
  findMovedMembers,
  markRemoved,
  nameToPublish,
  runUpkeep,
  tryToRenewCertificate,
} from "./members/membership.ts";
import { keepAuthority } from "./members/secret.ts";
import {
  advertisedRaftAddress,
  closeCredentials,
  type Credentials,
  type Node,
  openCredentials,
  openNode,
} from "./node.ts";
import { createNodeContext } from "./node_context.ts";
import { createMetricsRenderer } from "./node_metrics.ts";
import type { NodeConfig } from "./platform/config/node_config.ts";
import { type ApiServer, serveApi } from "./platform/http/api_server.ts";
import { createAuditLog } from "./platform/observe/audit.ts";
import {
  createLogLevelControl,
  logger,
  type LogLevelControl,
} from "./platform/observe/logger.ts";
import { refuseOtherFormat } from "./platform/os/data_directory.ts";
import { ownPublicKey } from "./platform/peers/access.ts";
import { encodePartOperation } from "./platform/state/envelope.ts";
import {
  encodeMemberInfo,
  isSameMemberInfo,
  type MemberInfo,
} from "./platform/state/members.ts";
import {
  refreshRoutes,
  routerReportOf,
  startNodeRouter,
} from "./router/service.ts";
import {
  createSqlServices,
  NO_HOST,
  type NodeHost,
  type SqlServices,
} from "./sql/services.ts";

/** How long a stop waits for the leadership transfer. */
const HAND_OVER_TIMEOUT_MS = 1000;
/** The retry interval for publishing this node's member info. */
const PUBLISH_RETRY_MS = 500;
/** How many progress messages are remembered, to avoid logging them twice. */
const MAX_LOGGED_MESSAGES = 64;

const LOG = logger("node");

/** A running node. */
export interface RunningNode {
  /** The address of the API. */
  readonly api: HostPort;
  /** Controls the log level. */
  readonly logLevel: LogLevelControl;
  /** Describes the node's role, or what it waits for, in one line. */
  readonly describe: () => string;
  /** Resolves when the node has ended, with the error that ended it, or null. */
  readonly ended: Promise<Error | null>;
  /** Transfers leadership, closes all streams and releases all resources. */
  stop(options?: { readonly withPostgres: boolean }): Promise<void>;
}

/**
 * Starts a node: opens its directory, serves its API, bootstraps or joins the cluster, and runs as a member.
 *
 * @param given The node's configuration.
 * @param version The program's version.
 * @param host The logging controls of the process.
 * @returns The node. Its API already responds, but it may still wait for its peers.
 */
export async function startNode(
  given: NodeConfig,
  version: string,
  host: NodeHost = NO_HOST,
): Promise<RunningNode> {
  await refuseOtherFormat(given.node.dataDir);
  checkPortsAvailable(given);
  const restored = await configAfterRestore(given);
  if (restored === null) await refuseSecondBootstrap(given);
  const config = restored ?? given;
  const unrenewed = await tryToRenewCertificate(config);
  if (unrenewed !== null) LOG.warning(unrenewed);
  const keys = await openCredentials(config);
  try {
    return await startWith(keys, config, version, host);
  } catch (error) {
    await closeCredentials(keys);
    throw error;
  }
}

async function startWith(
  keys: Credentials,
  config: NodeConfig,
  version: string,
  host: NodeHost,
): Promise<RunningNode> {
  const { node, isEmpty } = await openNode(config, version, keys);
  const serving = await startServices(node, host, () => void endOnce(null));
  const { recorder, sqlServices, api, context } = serving;
  node.metrics.start();
  startEventPolling(node, recorder);
  const upkeep = runUpkeep(node);
  const monitoring = monitorCluster(context);
  const listening = sqlServices.listen();
  const entering = listening.then(() =>
    bootstrapAndStartRaft(node, recorder, isEmpty)
  );
  const taking = entering.then((outcome) =>
    runAsMember(node, { ...sqlServices, recorder }, outcome)
  );
  const ended = Promise.withResolvers<Error | null>();
  let { onStop } = config.postgresql;
  const end = async (error: Error | null): Promise<void> => {
    node.stopping.abort();
    await listening.catch(() => {});
    await Promise.all([api.stop(), sqlServices.stop(), upkeep]);
    await stopParts(node, onStop);
    // A question to a frozen member has ended with the transport.
    await monitoring;
    await closeCredentials(keys);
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
    api: { host: api.host, port: api.port },
    logLevel: context.logLevel,
    describe: () => serviceStatus(context),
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
interface NodeServices {
  readonly context: NodeContext;
  readonly recorder: EventRecorder;
  readonly sqlServices: SqlServices;
  readonly api: ApiServer;
}

async function startServices(
  node: Node,
  host: NodeHost,
  stopNode: () => void,
): Promise<NodeServices> {
  const { log } = node.config;
  const recorder = createNodeEventRecorder(node);
  const audit = createAuditLog(log.audit);
  const monitor = createClusterMonitor(() => Date.now());
  node.answers = createMemberAnswers(node, {
    recentLogs: host.recentLogs,
    auditedChanges: audit.changes,
    samples: monitor.samples,
  });
  const context = createNodeContext(node, {
    monitor,
    askMember: createAskMember(node, node.answers),
    reloadConfig: host.reloadConfig,
    auditEntries: audit.recent,
    logLevel: createLogLevelControl(log.level, host.setLevel),
    picture: recorder.observedState,
  });
  node.availability = () => availabilityOf(context);
  node.backupStatus = () => backupsToJson(context);
  const hub = createWatchHub(context);
  const watchers = (): readonly WatcherView[] => hub.list();
  const parts = { host, audit, watchers, stopNode };
  const sqlServices = createSqlServices(node, context, parts);
  try {
    // Report a port conflict before other members rely on this node.
    await startNodeRouter(node);
    const renderMetrics = createMetricsRenderer(node, context, sqlServices);
    const api = await serveApi(node, context, { audit, hub, renderMetrics });
    const { host, port } = api;
    LOG.info("Serving the API", { address: `${host}:${port}` });
    return { context, recorder, sqlServices, api };
  } catch (error) {
    await sqlServices.stop();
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
  await node.backups?.stopped();
  await node.raft.stop({ timeoutMs: HAND_OVER_TIMEOUT_MS });
  // If Raft never started, it does not stop the transport.
  await node.relay.http().stop();
}

/** Bootstraps the cluster if there is none, and starts the Raft server. */
async function bootstrapAndStartRaft(
  node: Node,
  recorder: EventRecorder,
  isEmpty: boolean,
): Promise<JoinOutcome> {
  const { raft } = node;
  const outcome = isEmpty
    ? await bootstrapCluster(createJoinContext(node))
    : "founded";
  if (outcome === "stopped") return outcome;
  await removeBootstrapFile(node.config);
  await raft.start();
  node.raftRuns = true;
  watchLeadership(node, recorder);
  // A node that stopped after it was added, but before it received the membership, must join again.
  return raft.status().members.length === 0 ? "must_join" : outcome;
}

/** The services that are notified of changes once the node is a member. */
type Listeners = SqlServices & { readonly recorder: EventRecorder };

async function runAsMember(
  node: Node,
  sqlServices: Listeners,
  outcome: JoinOutcome,
): Promise<void> {
  const { config } = node;
  if (outcome === "must_join") {
    node.stage = "joining";
    LOG.info("Joining a cluster", { cluster: config.cluster.name });
    await joinCluster(createJoinContext(node), () => isMember(node));
  }
  if (isMember(node)) await keepAuthority(config);
  if (node.stopping.signal.aborted) return;
  // The node may already know that it was removed.
  if (node.stage !== "removed") {
    node.stage = "running";
    node.waitingFor = null;
  }
  node.raft.onChange(() => {
    if (!node.stopping.signal.aborted) sqlServices.groupChanged();
  });
  sqlServices.groupChanged();
  startLeaseClock(node);
  await beginHa(node, sqlServices);
  node.backups = startNodeBackups(node);
  const { ha, raft, machine, stopping: { signal } } = node;
  // It never rejects, and ends with the node.
  if (ha) void runScheduledJobs({ ha, raft, jobs: machine.schedule, signal });
  await publishMemberInfo(node);
  await forgetRestoreOnceFounded(node);
}

/** Advances the lease clock whenever this node is the leader, until the node stops. */
function startLeaseClock({ raft, machine, stopping: { signal } }: Node): void {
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
  { settings, installer, recorder }: Listeners,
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
    archive: {
      copyFromArchive: async (...how) =>
        await node.backups?.copyFromArchive(...how) ?? false,
      hasArchive: () => machine.archive().archive !== null,
      readArchivedWal: (...range) =>
        present(node.backups, "the backup service").readArchivedWal(...range),
      keepsUnarchivedWal: () => machine.archive().command !== null,
    },
    isRemoved: () => node.stage === "removed",
    electionTimeoutMs: () => settings.live.electionTimeoutMs,
    configurationLoaded(): void {
      settings.configurationLoaded();
      installer?.serverSeen();
    },
    takeReloadRequest: () => settings.takeReloadRequest(),
    routerReport: () => routerReportOf(node),
    onAgentUpdate(): void {
      refreshRoutes(node);
      recorder.observePostgres();
    },
  });
}

function createJoinContext(node: Node): JoinContext {
  const { config, identity } = node;
  const logged = new Set<string>();
  return {
    // Nodes that disagree on cluster.adopt must not bootstrap together.
    clusterId: config.cluster.adopt
      ? `${identity.clusterId}, adopting`
      : identity.clusterId,
    own: {
      id: config.node.id,
      incarnation: identity.incarnation,
      address: formatHostPort(advertisedRaftAddress(config)),
      key: ownPublicKey(node.access),
    },
    name: config.node.name,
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
    onMembers: (roster) => node.relay.learnMembers(roster),
    progress: (waitingFor) => {
      node.waitingFor = waitingFor;
      if (waitingFor === null || logged.has(waitingFor)) return;
      // Several peers are asked in turn: log each distinct message once.
      if (logged.size === MAX_LOGGED_MESSAGES) logged.clear();
      logged.add(waitingFor);
      LOG.info(waitingFor);
    },
    onBootstrapState: (answer) => node.founding = answer,
  };
}

function isMember({ raft, config, identity }: Node): boolean {
  return raft.status().members.some(({ id, incarnation }) =>
    id === config.node.id && incarnation === identity.incarnation
  );
}

/** Logs and counts what changes in the group. */
function watchLeadership(node: Node, recorder: EventRecorder): void {
  const { raft, metrics } = node;
  let last: Pick<Leadership, "term" | "leaderId" | "role"> = {
    term: 0,
    leaderId: 0,
    role: "follower",
  };
  let routed: ClusterState | null = null;
  const look = (): void => {
    if (node.stopping.signal.aborted) return;
    // This runs for every batch of puts, and a full status() would cost as much as a put.
    const now = raft.leadership();
    metrics.sawLeader(now);
    const { term, leaderId, role } = now;
    if (leaderId !== last.leaderId || role !== last.role) {
      const leader = leaderId === 0 ? "no leader" : `leader ${leaderId}`;
      LOG.info(`This node is ${RAFT_ROLE_WORDS[role]}, ${leader}`, { term });
    }
    last = { term, leaderId, role };
    followRemoval(node, now);
    recorder.observe();
    if (node.machine.cluster() === routed) return;
    routed = node.machine.cluster();
    refreshRoutes(node);
  };
  raft.onChange(look);
}

function followRemoval(node: Node, { removedAt }: Leadership): void {
  if (removedAt !== 0) markRemoved(node);
}

/** Publishes this node's name, API address and version, unless the cluster already has them. */
async function publishMemberInfo(node: Node): Promise<void> {
  const { config, machine, raft, version, stopping } = node;
  const wanted: Omit<MemberInfo, "name"> = {
    id: config.node.id,
    api: formatHostPort(config.api.advertise),
    kind: config.postgresql.managed ? "data" : "witness",
    version,
    protocol: WIRE_VERSION,
  };
  while (!stopping.signal.aborted && node.stage === "running") {
    try {
      await findMovedMembers(node);
      await announceAddress(node);
      await raft.read(() => {});
      const info = { ...wanted, name: nameToPublish(node) };
      if (isSameMemberInfo(machine.members().get(info.id), info)) return;
      const data = encodePartOperation({
        part: "members",
        once: null,
        data: encodeMemberInfo(info),
      });
      await raft.proposeOperation({ kind: "config_change", data });
      return;
    } catch (error) {
      LOG.debug("Could not publish this node's member info yet", {
        reason: messageOf(error),
      });
      await whenChanged(node, PUBLISH_RETRY_MS);
    }
  }
}

/** Waits for a Raft change, the timeout or the node's stop. */
async function whenChanged(
  { raft, stopping }: Node,
  timeoutMs: number,
): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const forget = raft.onChange(() => resolve());
  const { signal } = stopping;
  await withTimeout(promise, { clock: systemClock(), timeoutMs, signal });
  forget();
}

function describePostgres(context: NodeContext): string {
  if (context.kind === "witness") return "Witness";
  const report = context.ha()?.reports.report(context.id);
  return postgresNotReadyReason(report ?? "not started") ??
    (report?.primary ? "Primary, open" : "Standby, streaming");
}

/** The line of `systemctl status`. Every local user can read it, so it gives only the reasons that `/readyz` gives. */
function serviceStatus(context: NodeContext): string {
  const reason = notReadyReason(context);
  if (reason !== null) return reason;
  const { leaderId } = context.raft.leadership();
  return `${describePostgres(context)}; the Raft leader is node ${leaderId}`;
}
