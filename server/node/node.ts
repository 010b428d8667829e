import { createHash } from "node:crypto";
import { join } from "node:path";
import {
  formatHostPort,
  type HostPort,
  isLoopback,
  messageOf,
  systemClock,
} from "../../base/mod.ts";
import { createFileLogStore } from "../../raft/file/mod.ts";
import {
  createHttpTransport,
  type HttpTransport,
} from "../../raft/http/mod.ts";
import {
  createRaftServer,
  type DriverObserver,
  type LogIdentity,
  type RaftServer,
} from "../../raft/mod.ts";
import type { NodeContext, NodeStage } from "../api/mod.ts";
import type { NodeConfig } from "../config/mod.ts";
import type { FrontStats } from "../http/mod.ts";
import {
  type Activity,
  createActivity,
  createJournal,
  createTracing,
  exportMetrics,
  type Journal,
  type LevelControl,
  logger,
  mirrorOf,
  openTelemetry,
  type Otel,
  type Picture,
  type Tracing,
} from "../observe/mod.ts";
import {
  createCallHandler,
  createPeerWire,
  type Founder,
  type FoundingAnswer,
  foundingIdOf,
  type PeerRelay,
} from "../peers/mod.ts";
import {
  BACKUP_FEED,
  findPostgres,
  type HighAvailability,
  type LocalPostgres,
  postgresStatus,
} from "../postgres/mod.ts";
import type { Router } from "../router/mod.ts";
import { createNodeMachine, type NodeMachine } from "../state/mod.ts";
import {
  type Certificates,
  closeCertificates,
  createTlsTeller,
  openCertificates,
} from "./certificates.ts";
import { namingSetting } from "./configured_directory.ts";
import { readFounding } from "./founders_store.ts";
import {
  changeMembers,
  changeSecret,
  markRemoved,
  renewKey,
  withoutNewcomers,
} from "./membership.ts";
import {
  createNodeMetrics,
  type NodeMetrics,
  proposalEndingOf,
} from "./node_metrics.ts";
import { createPeerAccess, ownKey, type PeerAccess } from "./peer_access.ts";
import { stageAtStart } from "./removal.ts";
import { createSyncWaiters, type FindSyncWaiters } from "./sync_waiters.ts";
import { openTokens, type TokenKeeper } from "./tokens.ts";

/** The state of a node, from its start to its end. */
export interface Node {
  readonly config: NodeConfig;
  readonly version: string;
  readonly startedAtMs: number;
  readonly relay: PeerRelay;
  readonly machine: NodeMachine;
  readonly raft: RaftServer;
  readonly metrics: NodeMetrics;
  readonly identity: LogIdentity;
  /** Aborted when the node begins to stop. */
  readonly stopping: AbortController;
  stage: NodeStage;
  /** Whether the Raft server is running. */
  raftRuns: boolean;
  waitingFor: string | null;
  diskFull: boolean;
  founding: FoundingAnswer;
  /** The local PostgreSQL; null for a witness. */
  readonly local: LocalPostgres | null;
  /** Finds the backends that wait for synchronous replication. */
  readonly syncWaiters: FindSyncWaiters;
  /** Null until the node runs as a member. */
  ha: HighAvailability | null;
  /** Request statistics. */
  readonly activity: Activity;
  /** Null if no router is configured or it has not started yet. */
  router: Router | null;
  /** The events of this node and its cluster. */
  readonly journal: Journal;
  /** Traces requests; null where that is off. */
  readonly tracing: Tracing | null;
  readonly keys: Keys;
  /** The credentials and membership for peer authentication. */
  readonly access: PeerAccess;
  /** Connection statistics of each port; null until it listens. */
  readonly connections: Record<"api" | "peers", (() => FrontStats) | null>;
}

/** A node's TLS certificates and API tokens. Both are reloaded when their files change. */
export interface Keys {
  readonly certificates: Certificates;
  readonly tokens: TokenKeeper;
}

/**
 * Loads a node's certificates and tokens, before anything starts.
 *
 * @param config The node's configuration.
 * @throws {Error} If a certificate or token is unusable.
 */
export async function openKeys(config: NodeConfig): Promise<Keys> {
  const certificates = await openCertificates(config, CLOCK);
  try {
    return { certificates, tokens: await openTokens(config, CLOCK) };
  } catch (error) {
    await closeCertificates(certificates);
    throw error;
  }
}

/** Stops watching the certificate and token files. */
export async function closeKeys({ certificates, tokens }: Keys): Promise<void> {
  await closeCertificates(certificates);
  await tokens.stop();
}

const LOG = logger("node");
const CLOCK = systemClock();

/**
 * Opens a node's data directory and creates its components. Peers can call the node from then on.
 *
 * @param config The node's configuration.
 * @param version The program's version.
 * @param keys The node's certificates and tokens.
 * @returns The node, with Raft not yet started, and whether its directory is empty.
 */
export async function openNode(
  config: NodeConfig,
  version: string,
  keys: Keys,
): Promise<{ node: Node; isEmpty: boolean }> {
  const directory = config.node.dataDir;
  const local = await findPostgres(
    config,
    () => makeDirectory(directory),
  );
  const holder: { node: Node | null } = { node: null };
  const stopping = new AbortController();
  const machine = createNodeMachine();
  const access = createPeerAccess({
    config,
    clusterSecret: () => machine.secret(),
    clock: CLOCK,
    raft: () => holder.node?.raftRuns ? holder.node.raft : null,
    signal: stopping.signal,
  });
  const { relay } = access;
  const otel = openTelemetry(version);
  const self = (): Node | null => holder.node;
  const metrics = createMetrics(config, version, relay, otel, self);
  const journal = createJournal(() => Date.now());
  const tracing = otel && createTracing(otel, {
    id: config.node.id,
    leaderId: () => holder.node?.raft.leadership().leaderId ?? 0,
  });
  const observer = observerOf(metrics, journal, tracing);
  const traced = tracing?.machine(machine) ?? machine;
  const raft = makeRaft(config, relay, traced, observer, (full) => {
    if (holder.node) holder.node.diskFull = full;
    tellFullness(full);
  });
  const { identity, isEmpty } = await raft.initialize();
  const founders = await readFounding(directory) ?? [];
  await access.open();
  const node: Node = {
    config,
    version,
    startedAtMs: CLOCK.nowMs(),
    relay,
    machine,
    raft,
    metrics,
    identity,
    stopping,
    ...await stageAtStart(directory, { identity, isEmpty }, relay),
    raftRuns: false,
    diskFull: false,
    founding: foundingAnswer(identity, access, isEmpty ? null : founders),
    local,
    syncWaiters: createSyncWaiters(local, CLOCK),
    ha: null,
    activity: createActivity(() => relay.traffic),
    router: null,
    journal,
    tracing,
    keys,
    access,
    connections: { api: null, peers: null },
  };
  holder.node = node;
  relay.onPresence((peer, present) => node.ha?.presence(peer, present));
  await access.attach(makeTransport(node));
  return { node, isEmpty };
}

async function makeDirectory(path: string): Promise<void> {
  await namingSetting(
    "data_dir in [node]",
    path,
    () => Deno.mkdir(join(path, "raft"), { recursive: true, mode: 0o700 }),
  );
}

function makeRaft(
  config: NodeConfig,
  relay: PeerRelay,
  stateMachine: NodeMachine,
  observer: DriverObserver,
  onDiskFull: (full: boolean) => void,
): RaftServer {
  const { cluster, node, raft } = config;
  return createRaftServer({
    id: node.id,
    cluster: {
      clusterId: cluster.name,
      heartbeatIntervalMs: raft.heartbeatIntervalMs,
      electionTimeoutMs: raft.electionTimeoutMs,
      snapshotDistance: raft.snapshotDistance,
      maxEntrySizeBytes: raft.maxEntrySizeBytes,
    },
    stateMachine,
    store: createFileLogStore(join(node.dataDir, "raft"), {
      warn: (message) => LOG.warning(message),
    }),
    transport: relay.transport,
    observer,
    onDiskFull,
  });
}

/** Feeds the Raft driver's events to metrics and tracing, and records snapshots in the journal. */
function observerOf(
  { observer }: NodeMetrics,
  journal: Journal,
  tracing: Tracing | null,
): DriverObserver {
  const tell = (what: "taken" | "installed", sizeBytes: number): void =>
    journal.tell({
      kind: "snapshot",
      text: what === "taken"
        ? `A snapshot of ${sizeBytes} bytes was taken`
        : `The leader's snapshot of ${sizeBytes} bytes was installed`,
      fields: { what, size_bytes: sizeBytes },
    });
  return {
    ...observer,
    ...tracing
      ? { appending: tracing.appending, applying: tracing.applying }
      : {},
    snapshotTaken: (sizeBytes, tookMs) => {
      observer.snapshotTaken?.(sizeBytes, tookMs);
      tell("taken", sizeBytes);
    },
    snapshotUnreadable: (index, error) => {
      const text =
        `The snapshot at entry ${index} can't be read for a member that needs it: ` +
        `${
          messageOf(error)
        }; another one is taken in its place. Check this node's disk`;
      LOG.error(text);
      journal.tell({
        kind: "snapshot",
        text,
        fields: { what: "unreadable", index },
      });
    },
    snapshotInstalled: (sizeBytes) => {
      observer.snapshotInstalled?.(sizeBytes);
      tell("installed", sizeBytes);
    },
  };
}

function makeTransport(node: Node): HttpTransport {
  const { config, identity } = node;
  const { host, port } = config.raft.listen;
  return createHttpTransport({
    nodeId: config.node.id,
    incarnation: identity.incarnation,
    clusterId: config.cluster.name,
    secret: node.access.secret,
    keys: node.access.membership,
    listen: { hostname: host, port },
    names: [host, config.raft.advertise.host],
    wire: createPeerWire({
      clock: CLOCK,
      tls: node.keys.certificates.peers,
      isOptional: config.raft.tlsOptional,
      onTlsFailure: createTlsTeller("peers", CLOCK),
      onListening: (stats) => node.connections.peers = stats,
    }),
    onRefused: (peer, reason) => {
      if (reason === "removed") {
        node.relay.silence();
        return markRemoved(node);
      }
      // Temporary: the peer is still bootstrapping, or its membership is slightly behind.
      if (reason === "unknown_member") return;
      LOG.warning("A peer refused this node's connection", { peer, reason });
    },
    onTrouble: (peer, what) => LOG.info(what, { peer }),
    onNote: (_peer, data) => node.ha?.takeNote(data),
    onFeed: async (name) =>
      name === BACKUP_FEED ? await node.ha?.backup() ?? null : null,
    onCall: createCallHandler({
      id: config.node.id,
      http: node.relay.http,
      founding: () => node.founding,
      membership: node.access.membership,
      renewKey: (end) => renewKey(node, config.node.id, end),
      raft: () => takesPart(node) ? node.raft : null,
      syncWaiters: node.syncWaiters,
    }),
  });
}

function foundingAnswer(
  { clusterId, incarnation }: LogIdentity,
  access: PeerAccess,
  founded: readonly Founder[] | null,
): FoundingAnswer {
  const foundingId = founded ? foundingIdOf(clusterId, founded) : "";
  return { incarnation, key: ownKey(access), foundingId, founded };
}

/** Whether the node is past bootstrap and join, so that its Raft server can be used. */
export function takesPart({ stage }: Node): boolean {
  return stage === "running" || stage === "removed";
}

function tellFullness(full: boolean): void {
  if (full) {
    LOG.error(
      "The disk is full: writes wait until there is space, reads go on",
    );
  } else LOG.info("The disk has space again");
}

function createMetrics(
  config: NodeConfig,
  version: string,
  relay: PeerRelay,
  otel: Otel | null,
  node: () => Node | null,
): NodeMetrics {
  const metrics = createNodeMetrics({
    mirror: otel && mirrorOf(otel.meter),
    node: {
      id: config.node.id,
      name: config.node.name,
      cluster: config.cluster.name,
      version,
    },
    status: () => {
      const now = node();
      return now && takesPart(now) ? now.raft.status() : null;
    },
    peers: () => {
      const now = node();
      return now && takesPart(now) ? relay.http().stats() : null;
    },
    postgres: () => {
      const ha = node()?.ha;
      return ha && config.postgresql.managed
        ? postgresStatus(ha, config.node.id)
        : null;
    },
    router: () => node()?.router?.lastStats() ?? null,
    servers: () => {
      const now = node();
      if (!now) return [];
      const { keys: { certificates }, connections } = now;
      return (["api", "peers"] as const).map((name) => ({
        name,
        stats: connections[name]?.() ?? null,
        expiresAt: certificates[name]?.expiresAt() ?? null,
      }));
    },
  });
  if (otel) exportMetrics(otel.meter, metrics.registry.readings);
  return metrics;
}

/** Where peers reach this node. */
export function ownAddress({ raft }: NodeConfig): HostPort {
  return raft.advertise;
}

/** The parts of the API context that are created outside the node. */
export interface NodeControls {
  readonly logLevel: LevelControl;
  readonly picture: () => Picture;
}

/** Builds the context for the API handlers. */
export function contextOf(
  node: Node,
  { logLevel, picture }: NodeControls,
): NodeContext {
  const { config } = node;
  return {
    id: config.node.id,
    name: config.node.name,
    clusterName: config.cluster.name,
    clusterNumber: clusterNumberOf(config.cluster.name),
    version: node.version,
    kind: config.postgresql.managed ? "data" : "witness",
    incarnation: node.identity.incarnation,
    raftAddress: formatHostPort(ownAddress(config)),
    apiAddress: formatHostPort(config.api.advertise),
    schemes: {
      peers: config.raft.tlsCert === null ? "http" : "https",
      api: config.api.tlsCert === null ? "http" : "https",
    },
    serverLog: config.postgresql.managed
      ? join(config.node.dataDir, "run", "server.log")
      : null,
    maxEntryBytes: config.raft.maxEntrySizeBytes,
    metricsNeedToken: config.api.metricsNeedToken,
    raft: node.raft,
    machine: node.machine,
    startedAtMs: node.startedAtMs,
    nowMs: () => CLOCK.nowMs(),
    stage: () => node.stage,
    waitingFor: () => node.waitingFor,
    isDiskFull: () => node.diskFull,
    isStopping: () => node.stopping.signal.aborted,
    stopSignal: node.stopping.signal,
    ha: () => node.ha,
    activity: node.activity,
    resetMetrics(): void {
      node.activity.reset();
      node.metrics.registry.reset();
    },
    journal: node.journal,
    tracing: node.tracing,
    picture,
    logLevel,
    superuser: config.postgresql.superuser,
    instance: () => node.local?.instance ?? null,
    router: () => node.router,
    peer: (id) => {
      const stats = node.relay.http().stats().get(id);
      if (!stats) return null;
      return { lastContactMs: stats.receivingSinceMs === null ? null : 0 };
    },
    proposalEnded: (code) =>
      node.metrics.proposalEnded(
        code === null ? "applied" : proposalEndingOf(code),
      ),
    order: (order, end) => changeMembers(node, order, end),
    renewKey: (id, end) => renewKey(node, id, end),
    secret: () => new TextDecoder().decode(node.access.secret()),
    changeSecret: (end) => changeSecret(node, end),
    withoutNewcomers: (run, end) => withoutNewcomers(node, run, end),
  };
}

/** Cluster ids in etcd are 64-bit numbers. */
function clusterNumberOf(name: string): string {
  const digest = createHash("sha256").update(name).digest();
  return digest.readBigUInt64BE().toString();
}

/** Whether the API may be reached from other machines. */
export function isApiPublic({ api }: NodeConfig): boolean {
  return !isLoopback(api.listen.host);
}
