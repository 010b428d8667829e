import { join } from "node:path";
import { type HostPort, messageOf, systemClock } from "../base/mod.ts";
import { createFileLogStore } from "../raft/log/mod.ts";
import {
  createRaftServer,
  type DriverObserver,
  type LogIdentity,
  type RaftServer,
} from "../raft/mod.ts";
import {
  createHttpTransport,
  type HttpTransport,
} from "../raft/transport/mod.ts";
import type { BackupsJson } from "./backup/schemas.ts";
import type { BackupService } from "./backup/service.ts";
import type { NodeStage } from "./context.ts";
import {
  BACKUP_DOWNLOAD,
  findPostgres,
  type HighAvailability,
  type LocalPostgres,
} from "./ha/ha.ts";
import type { ClusterAvailability } from "./ha/metrics.ts";
import { postgresStatus } from "./ha/responses.ts";
import type { MemberAnswers } from "./health/questions.ts";
import { createResourceMeter, type ResourceMeter } from "./health/resources.ts";
import { loadFounders } from "./members/bootstrap.ts";
import {
  bootstrapIdOf,
  type BootstrapResponse,
  type Founder,
} from "./members/bootstrap_decision.ts";
import {
  markRemoved,
  rotateMemberKey,
  stageAtStart,
} from "./members/membership.ts";
import { createCallHandler } from "./members/peer_calls.ts";
import { createNodeMetrics, type NodeMetrics } from "./node_metrics.ts";
import type { NodeConfig } from "./platform/config/node_config.ts";
import type { HttpListenerStats } from "./platform/http/connection_table.ts";
import {
  type Certificates,
  closeCertificates,
  type FileTokenStore,
  logTlsFailures,
  openCertificates,
  openTokens,
} from "./platform/http/credentials.ts";
import {
  type ActivityRecorder,
  createActivityRecorder,
  createEventJournal,
  type EventJournal,
} from "./platform/observe/event_journal.ts";
import { logger } from "./platform/observe/logger.ts";
import {
  createOtelObserver,
  createTracing,
  exportMetrics,
  openTelemetry,
  type Otel,
  type Tracing,
} from "./platform/observe/tracing.ts";
import {
  createConfiguredDirectory,
  markDirectory,
} from "./platform/os/data_directory.ts";
import {
  createPeerAccess,
  ownPublicKey,
  type PeerAccess,
} from "./platform/peers/access.ts";
import { createPeerDialer } from "./platform/peers/dialer.ts";
import type { PeerRelay } from "./platform/peers/relay.ts";
import {
  createNodeMachine,
  type NodeMachine,
} from "./platform/state/machine.ts";
import type { AttachedRouters } from "./router/attached_routers.ts";
import type { Router } from "./router/router.ts";
import {
  createSyncWaiterLookup,
  type FindSyncWaiters,
} from "./router/service.ts";

/** The state of a node, from its start to its end. */
export interface Node {
  readonly config: NodeConfig;
  readonly version: string;
  readonly startedAtMs: number;
  readonly relay: PeerRelay;
  readonly machine: NodeMachine;
  readonly raft: RaftServer;
  readonly metrics: NodeMetrics;
  readonly resources: ResourceMeter;
  /** This node's view of the cluster, for the metrics. */
  availability: () => ClusterAvailability | null;
  backupStatus: () => BackupsJson | null;
  readonly identity: LogIdentity;
  /** Aborted when the node begins to stop. */
  readonly stopping: AbortController;
  stage: NodeStage;
  /** Whether the Raft server is running. */
  raftRuns: boolean;
  waitingFor: string | null;
  diskFull: boolean;
  founding: BootstrapResponse;
  /** The local PostgreSQL; null for a witness. */
  readonly local: LocalPostgres | null;
  /** Finds the backends that wait for synchronous replication. */
  readonly syncWaiters: FindSyncWaiters;
  /** Null until the node runs as a member. */
  ha: HighAvailability | null;
  /** Null until then too, and on a witness. */
  backups: BackupService | null;
  /** Answers operators' questions; null until the services start. */
  answers: MemberAnswers | null;
  /** Request statistics. */
  readonly activity: ActivityRecorder;
  /** Null if no router is configured or it has not started yet. */
  router: Router | null;
  /** The routers that run alone; null on a witness. */
  attachedRouters: AttachedRouters | null;
  /** The events of this node and its cluster. */
  readonly journal: EventJournal;
  /** Traces requests; null where that is off. */
  readonly tracing: Tracing | null;
  readonly credentials: Credentials;
  /** The credentials and membership for peer authentication. */
  readonly access: PeerAccess;
  /** Connection statistics of each port; null until it listens. */
  readonly connections: Record<
    "api" | "peers",
    (() => HttpListenerStats) | null
  >;
}

/** A node's TLS certificates and API tokens. Both are reloaded when their files change. */
export interface Credentials {
  readonly certificates: Certificates;
  readonly tokens: FileTokenStore;
}

/**
 * Loads a node's certificates and tokens, before anything starts.
 *
 * @param config The node's configuration.
 * @throws {Error} If a certificate or token is unusable.
 */
export async function openCredentials(
  config: NodeConfig,
): Promise<Credentials> {
  const certificates = await openCertificates(config, CLOCK);
  try {
    return { certificates, tokens: await openTokens(config, CLOCK) };
  } catch (error) {
    await closeCertificates(certificates);
    throw error;
  }
}

/** Stops watching the certificate and token files. */
export async function closeCredentials(
  { certificates, tokens }: Credentials,
): Promise<void> {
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
 * @param credentials The node's certificates and tokens.
 * @returns The node, with Raft not yet started, and whether its directory is empty.
 */
export async function openNode(
  config: NodeConfig,
  version: string,
  credentials: Credentials,
): Promise<{ node: Node; isEmpty: boolean }> {
  const directory = config.node.dataDir;
  const local = await findPostgres(config, () => makeDirectory(directory));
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
  const journal = createEventJournal(() => Date.now());
  const tracing = otel && createTracing(otel, {
    id: config.node.id,
    leaderId: () => holder.node?.raft.leadership().leaderId ?? 0,
  });
  const observer = observerOf(metrics, journal, tracing);
  const traced = tracing?.machine(machine) ?? machine;
  const raft = makeRaft(config, relay, traced, observer, (full) => {
    if (holder.node) holder.node.diskFull = full;
    logDiskFull(full);
  });
  const { identity, isEmpty } = await raft.initialize();
  const founders = await loadFounders(directory) ?? [];
  await access.open();
  const node: Node = {
    config,
    version,
    startedAtMs: CLOCK.nowMs(),
    relay,
    machine,
    raft,
    metrics,
    resources: createResourceMeter(config, () => servingInstance(node), CLOCK),
    availability: () => null,
    backupStatus: () => null,
    identity,
    stopping,
    ...await stageAtStart(directory, { identity, isEmpty }, relay),
    raftRuns: false,
    diskFull: false,
    founding: foundingAnswer(identity, access, isEmpty ? null : founders),
    local,
    syncWaiters: createSyncWaiterLookup(local, CLOCK),
    ha: null,
    backups: null,
    answers: null,
    activity: createActivityRecorder(() => relay.traffic),
    router: null,
    attachedRouters: null,
    journal,
    tracing,
    credentials,
    access,
    connections: { api: null, peers: null },
  };
  holder.node = node;
  relay.onPresence((peer, present) => node.ha?.presence(peer, present));
  await access.attach(makeTransport(node));
  return { node, isEmpty };
}

async function makeDirectory(path: string): Promise<void> {
  await createConfiguredDirectory(
    "data_dir in [node]",
    path,
    async () => {
      await markDirectory(path);
      await Deno.mkdir(join(path, "raft"), { recursive: true, mode: 0o700 });
    },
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
  journal: EventJournal,
  tracing: Tracing | null,
): DriverObserver {
  const tell = (what: "taken" | "installed", sizeBytes: number): void =>
    journal.record({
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
      journal.record({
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
    listen: { host, port },
    names: [host, config.raft.advertise.host],
    wire: createPeerDialer({
      clock: CLOCK,
      tls: node.credentials.certificates.peers,
      isOptional: config.raft.tlsOptional,
      onTlsFailure: logTlsFailures("peers", CLOCK),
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
    onNote: (_peer, data) => node.ha?.receiveReport(data),
    onDownload: (name) => openDownload(node, name),
    onCall: createCallHandler({
      id: config.node.id,
      http: node.relay.http,
      founding: () => ({
        ...node.founding,
        // A member that joined later knows no founders, but it knows that the cluster exists (R34).
        founded: node.founding.founded ?? (hasJoined(node) ? [] : null),
        name: config.node.name,
        nowMs: Date.now(),
      }),
      memberTable: () => node.machine.members(),
      membership: node.access.membership,
      renewKey: (end) => rotateMemberKey(node, config.node.id, end),
      raft: () => hasJoined(node) ? node.raft : null,
      syncWaiters: node.syncWaiters,
      answers: () => node.answers,
    }),
  });
}

async function openDownload(
  { ha, backups }: Node,
  name: string,
): Promise<ReadableStream<Uint8Array<ArrayBuffer>> | null> {
  if (name === BACKUP_DOWNLOAD) return await ha?.backup() ?? null;
  const segment = await backups?.serveWal(name);
  return segment ? ReadableStream.from([segment]) : null;
}

function foundingAnswer(
  { clusterId, incarnation }: LogIdentity,
  access: PeerAccess,
  founded: readonly Founder[] | null,
): BootstrapResponse {
  const foundingId = founded ? bootstrapIdOf(clusterId, founded) : "";
  return { incarnation, key: ownPublicKey(access), foundingId, founded };
}

/** Whether the node is past bootstrap and join, so that its Raft server can be used. */
export function hasJoined({ stage }: Node): boolean {
  return stage === "running" || stage === "removed";
}

function logDiskFull(full: boolean): void {
  if (full) {
    LOG.error(
      "The disk is full: writes wait until there is space, reads go on",
    );
  } else LOG.info("The disk has space again");
}

/** The local PostgreSQL while it is open or streams. A scrape stays out of a start, a stop and a takeover. */
export function servingInstance(
  { config, ha, local, stopping }: Node,
): LocalPostgres["instance"] | null {
  if (!ha || !local || stopping.signal.aborted) return null;
  const report = ha.reports.report(config.node.id);
  const isServing = ha.state().phase.kind === "open" &&
    (report?.primary?.open || report?.state === "streaming");
  return isServing ? local.instance : null;
}

function createMetrics(
  config: NodeConfig,
  version: string,
  relay: PeerRelay,
  otel: Otel | null,
  node: () => Node | null,
): NodeMetrics {
  const metrics = createNodeMetrics({
    mirror: otel && createOtelObserver(otel.meter),
    node: {
      id: config.node.id,
      name: config.node.name,
      cluster: config.cluster.name,
      version,
    },
    status: () => {
      const now = node();
      return now && hasJoined(now) ? now.raft.status() : null;
    },
    keys: () => {
      const machine = node()?.machine;
      return machine
        ? { bytes: machine.kv.sizeBytes(), quotaBytes: machine.quotaBytes() }
        : null;
    },
    peers: () => {
      const now = node();
      return now && hasJoined(now) ? relay.http().stats() : null;
    },
    postgres: () => {
      const ha = node()?.ha;
      return ha && config.postgresql.managed
        ? postgresStatus(ha, config.node.id)
        : null;
    },
    availability: () => node()?.availability() ?? null,
    backups: () => node()?.backupStatus() ?? null,
    resources: () => {
      const now = node();
      return now && {
        disks: now.resources.disks(),
        isRaftDiskFull: now.diskFull,
        postgres: now.resources.postgres(),
      };
    },
    router: () => node()?.router?.lastStats() ?? null,
    servers: () => {
      const now = node();
      if (!now) return [];
      const { credentials: { certificates }, connections } = now;
      const listeners = (["api", "peers"] as const).map((name) => ({
        name,
        stats: connections[name]?.() ?? null,
        expiresAt: certificates[name]?.expiresAt() ?? null,
      }));
      const expiresAt = now.resources.certificateExpiresAt();
      return [...listeners, { name: "postgresql", stats: null, expiresAt }];
    },
  });
  if (!otel) return metrics;
  exportMetrics(otel.meter, () => {
    // An export cannot wait, so it measures for the next one.
    void node()?.resources.refresh();
    return metrics.registry.readings();
  });
  return metrics;
}

/** Where peers reach this node. */
export function advertisedRaftAddress({ raft }: NodeConfig): HostPort {
  return raft.advertise;
}
