import { formatHostPort, systemClock } from "../../base/mod.ts";
import { type ClusterState, currentPrimary } from "../../pg/cluster/mod.ts";
import type { PeerStats } from "../../raft/transport/mod.ts";
import type { NodeContext } from "../context.ts";
import type { WatcherView } from "../kv/watch.ts";
import { hasJoined, type Node } from "../node.ts";
import type { AuditLog } from "../platform/observe/audit.ts";
import { logger, type LogLevel } from "../platform/observe/logger.ts";
import type { RecentLogEvent } from "../platform/observe/logging.ts";
import type { MetricRegistry } from "../platform/observe/metrics.ts";
import { encodePartOperation } from "../platform/state/envelope.ts";
import {
  encodeRaftTiming,
  type RaftTimingResult,
  type RaftTimingSettings,
} from "../platform/state/raft_timing.ts";
import { type BridgeUser, scramKeys } from "./authentication.ts";
import { type BridgeListener, MAX_CONNECTIONS, startBridge } from "./bridge.ts";
import type { BridgeContext, PeerLinkStats } from "./context.ts";
import { type SqlExecutor, startSqlExecutor } from "./executor.ts";
import {
  type ExtensionInstaller,
  startExtensionInstaller,
} from "./extension.ts";
import {
  createGucService,
  type GucService,
  USERS_GUC_QUERY,
} from "./guc_service.ts";
import { type RunningHealthMonitor, startHealthMonitor } from "./health.ts";
import { encodeSqlCommand, type SqlQueue } from "./queue.ts";

/** The controls that the process gives to its node. */
export interface NodeHost {
  /** The last events that were logged. */
  recentLogs(): readonly RecentLogEvent[];
  /** Changes the log level. */
  setLevel(level: LogLevel): void;
  /** Reads the configuration file again. */
  readonly reloadConfig: NodeContext["reloadConfig"];
}

/** A process without a log or a configuration file. */
export const NO_HOST: NodeHost = {
  recentLogs: () => [],
  setLevel: () => {},
  reloadConfig: () => Promise.resolve({ kind: "failed" }),
};

/** The delay before a stop requested by SQL, so that the response is sent first. */
const STOP_DELAY_MS = 50;

const LOG = logger("health");

/** The dependencies of the SQL services besides the node. */
interface SqlServicesOptions {
  /** The logging controls of the process. */
  readonly host: NodeHost;
  /** The audit log for calls that change state. */
  readonly audit: AuditLog;
  /** Lists the key watchers. */
  readonly watchers: () => readonly WatcherView[];
  /** Stops the node gracefully. */
  readonly stopNode: () => void;
}

/** The services behind a node's SQL interface. */
export interface SqlServices {
  readonly settings: GucService;
  readonly installer: ExtensionInstaller | null;
  readonly health: RunningHealthMonitor;
  /** Called after every Raft change. */
  groupChanged(): void;
  /** Starts accepting clients. */
  listen(): Promise<void>;
  stop(): Promise<void>;
}

/**
 * Creates the SQL services of a node.
 *
 * @param node The node.
 * @param context The context that the API and the bridge share.
 * @param parts The other dependencies.
 */
export function createSqlServices(
  node: Node,
  context: NodeContext,
  { host, audit, watchers, stopNode }: SqlServicesOptions,
): SqlServices {
  const { logLevel } = context;
  const settings = settingsOf(node, (level) => logLevel.configure(level));
  const health = startHealthMonitor({
    node: context,
    clock: systemClock(),
    periodMs: () => settings.live.healthPeriodMs,
    onCheck: ({ status, warnings, errors }, isNews) => {
      // A membership change does not show in the state that `notifyServices` compares.
      if (hasJoined(node)) settings.groupChanged();
      const why = [...errors, ...warnings].join("; ");
      if (settings.live.healthVerbose || (isNews && why !== "")) {
        LOG.info(`The cluster's health is ${status}`, why ? { why } : {});
      }
    },
  });
  const installer = installerOf(node);
  const executor = executorOf(node);
  const bridge = bridgeContextOf(node, context, {
    health,
    settings,
    host,
    watchers,
    stopNode,
    setDebug: (enabled) => logLevel.override(enabled ? "debug" : null),
  });
  const parts: { listener: BridgeListener | null } = { listener: null };
  const seen: NotifiedState = { settings: null, cluster: null, sql: null };
  return {
    settings,
    installer,
    health,
    groupChanged: () => {
      if (hasJoined(node)) {
        notifyServices(node, seen, { settings, installer, executor });
      }
    },
    listen: async () => {
      parts.listener = await startBridge({
        context: bridge,
        audit,
        traces: () => settings.live.traceEnabled,
        socket: await socketOf(node),
        tcp: tcpOf(node),
      });
    },
    async stop(): Promise<void> {
      health.stop();
      await parts.listener?.stop();
      await executor?.stop();
      await installer?.stop();
      await settings.stop();
    },
  };
}

/** Notifies only the services whose state changed, because this runs for every batch of puts. */
function notifyServices(
  { machine }: Node,
  seen: NotifiedState,
  { settings, installer, executor }: {
    readonly settings: GucService;
    readonly installer: ExtensionInstaller | null;
    readonly executor: SqlExecutor | null;
  },
): void {
  const isNews = seen.settings !== machine.settings() ||
    seen.cluster !== machine.cluster();
  if (isNews || seen.sql !== machine.sql()) executor?.groupChanged();
  seen.settings = machine.settings();
  seen.cluster = machine.cluster();
  seen.sql = machine.sql();
  if (!isNews) return;
  settings.groupChanged();
  installer?.groupChanged();
}

function settingsOf(
  node: Node,
  setLevel: (level: LogLevel) => void,
): GucService {
  const { config, raft, machine, local } = node;
  return createGucService({
    config,
    clock: systemClock(),
    group: () => {
      const members = hasJoined(node) ? raft.status().members : [];
      return {
        members: members.length,
        peers: members.map(({ id, address }) => `${id}:${address}`).join(","),
        isPrimary: openPrimaryEpoch(node) !== 0,
      };
    },
    cluster: () => machine.settings(),
    propose: async (change): Promise<RaftTimingResult> => {
      const data = encodeRaftTiming(change);
      const { result } = await raft.proposeOperation({
        kind: "config_change",
        data: encodePartOperation({ part: "settings", once: null, data }),
      });
      return JSON.parse(new TextDecoder().decode(result));
    },
    timesFixed: () => whyTimingIsFixed(node),
    apply: (live) => {
      setLevel(live.logLevel);
      if (!hasJoined(node)) return;
      raft.tune({
        heartbeatIntervalMs: live.heartbeatIntervalMs,
        electionTimeoutMs: live.electionTimeoutMs,
        snapshotDistance: live.snapshotDistance,
        maxAppendEntries: live.batchSize,
      });
    },
    readFiles: async () => {
      const rows = await local?.instance.query<
        { name: string; setting: string | null }
      >(USERS_GUC_QUERY) ?? [];
      return new Map(rows.map(({ name, setting }) => [
        name.slice("pgraft.".length),
        setting ?? "",
      ]));
    },
    writeFiles: async (settings) =>
      await local?.instance.setPlaceholders(settings) ?? false,
    isBusy: () => {
      const phase = node.ha?.state().phase.kind;
      return phase === "sealing" || phase === "granted";
    },
  });
}

/**
 * Why the Raft timing cannot change now, or null. In mode off, safety depends on it (R30), and nodes would not switch
 * at the same moment.
 */
function whyTimingIsFixed({ machine }: Node): string | null {
  if (machine.cluster().mode === "off") {
    return "with synchronous_mode off, failover is safe by these times: choose another mode first";
  }
  return null;
}

/** The epoch in which this node is the open primary; 0 while it is not. */
function openPrimaryEpoch({ machine, config }: Node): number {
  const state = machine.cluster();
  const { phase } = state;
  const isOwn = currentPrimary(state)?.id === config.node.id;
  return phase.kind === "open" && isOwn ? phase.epoch : 0;
}

function installerOf(node: Node): ExtensionInstaller | null {
  const { local, config } = node;
  if (!local || !config.bridge.createExtension) return null;
  return startExtensionInstaller({
    instance: local.instance,
    clock: systemClock(),
    primaryEpoch: () => hasJoined(node) ? openPrimaryEpoch(node) : 0,
  });
}

function executorOf(node: Node): SqlExecutor | null {
  const { local, raft, machine } = node;
  if (!local) return null;
  return startSqlExecutor({
    instance: local.instance,
    clock: systemClock(),
    queue: () => machine.sql(),
    primaryEpoch: () => hasJoined(node) ? openPrimaryEpoch(node) : 0,
    confirm: () => raft.read(() => {}),
    finish: async (index, outcome, sql) => {
      const data = encodeSqlCommand({ type: "finish", index, outcome, sql });
      await raft.proposeOperation({
        kind: "custom",
        data: encodePartOperation({ part: "sql", once: null, data }),
      });
    },
  });
}

/** The replicated state at the last notification. */
interface NotifiedState {
  settings: RaftTimingSettings | null;
  cluster: ClusterState | null;
  sql: SqlQueue | null;
}

interface BridgeParts extends Omit<SqlServicesOptions, "audit"> {
  readonly health: RunningHealthMonitor;
  readonly settings: GucService;
  readonly setDebug: (enabled: boolean) => void;
}

function bridgeContextOf(
  node: Node,
  context: NodeContext,
  { health, settings, host, watchers, stopNode, setDebug }: BridgeParts,
): BridgeContext {
  const { relay, config, activity } = node;
  return {
    node: context,
    activity,
    health,
    pending: new Set(),
    keys: { puts: 0, deletes: 0, gets: 0 },
    failedAppends: { count: 0 },
    connections: { now: 0, max: MAX_CONNECTIONS },
    traffic: () => relay.traffic,
    link: (id) => linkOf(relay.http().stats().get(id)),
    watchers,
    identityAt: context.identityAt,
    stopNode: () => void setTimeout(stopNode, STOP_DELAY_MS),
    recentLogs: () => host.recentLogs(),
    setDebug,
    metricSamples: async () => (await refreshMetrics(node)).samples(),
    hasAdminToken: config.api.tokenFile !== null,
    settings: () => settings.views(),
    forwardsWrites: () => settings.live.forwardWrites,
  };
}

/** Fetches the router's statistics, measures the resources, and returns the node's metrics. */
export async function refreshMetrics(
  { metrics, router, resources }: Node,
): Promise<MetricRegistry> {
  // While the router restarts, its last statistics are used.
  await Promise.all([router?.stats().catch(() => {}), resources.refresh()]);
  return metrics.registry;
}

function linkOf(stats: PeerStats | undefined): PeerLinkStats | null {
  if (!stats) return null;
  const { receivingSinceMs, ...rest } = stats;
  return { ...rest, receiving: receivingSinceMs !== null };
}

async function socketOf(
  { local, config }: Node,
): Promise<Parameters<typeof startBridge>[0]["socket"]> {
  if (!local) return null;
  return {
    directory: await local.instance.socketDir(),
    port: config.postgresql.listen.port,
  };
}

function tcpOf(
  { config, credentials }: Node,
): Parameters<typeof startBridge>[0]["tcp"] {
  const { listen } = config.bridge;
  if (!listen) return null;
  const { tokens } = credentials;
  const users = new Map<string, BridgeUser>();
  const take = (): void => {
    const { admin, read } = tokens.current();
    users.clear();
    if (admin) {
      users.set("pgraft_admin", { keys: scramKeys(admin), principal: "admin" });
    }
    if (read) {
      users.set("pgraft_monitor", {
        keys: scramKeys(read),
        principal: "monitor",
      });
    }
  };
  take();
  tokens.onChange(take);
  if (users.size > 0) return { listen, users };
  throw new Error(
    `bridge.listen is ${
      formatHostPort(listen)
    }, and there is no api.token_file to authenticate its clients`,
  );
}
