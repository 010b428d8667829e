import { createHash } from "node:crypto";
import { join } from "node:path";
import { formatHostPort, systemClock } from "../base/mod.ts";
import type { NodeContext } from "./context.ts";
import type { ObservedState } from "./health/events.ts";
import {
  changeMembers,
  rotateClusterSecret,
  rotateMemberKey,
  withJoinsBlocked,
} from "./members/membership.ts";
import { readApiPin, readAuthority } from "./members/own_certificate.ts";
import { queryBootstrapState } from "./members/peer_calls.ts";
import { advertisedRaftAddress, type Node } from "./node.ts";
import { proposalOutcomeLabelOf } from "./node_metrics.ts";
import type { LogLevelControl } from "./platform/observe/logger.ts";

const CLOCK = systemClock();

/** The parts of the API context that are created outside the node. */
interface NodeControls extends
  Pick<
    NodeContext,
    "reloadConfig" | "auditEntries" | "askMember" | "monitor"
  > {
  readonly logLevel: LogLevelControl;
  readonly picture: () => ObservedState;
}

/** Builds the context for the API handlers. */
export function createNodeContext(
  node: Node,
  controls: NodeControls,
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
    raftAddress: formatHostPort(advertisedRaftAddress(config)),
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
    ...controls,
    ...compatibilityOf(node),
    superuser: config.postgresql.superuser,
    instance: () => node.local?.instance ?? null,
    router: () => node.router,
    attachedRouters: () => node.attachedRouters,
    peer: (id) => {
      const stats = node.relay.http().stats().get(id);
      if (!stats) return null;
      return { lastContactMs: stats.silentMs };
    },
    proposalEnded: (code) =>
      node.metrics.proposalEnded(
        code === null ? "applied" : proposalOutcomeLabelOf(code),
      ),
    order: (order, end) => changeMembers(node, order, end),
    renewKey: (id, end) => rotateMemberKey(node, id, end),
    secret: () => new TextDecoder().decode(node.access.secret()),
    authority: () => readAuthority(config),
    apiPin: () => readApiPin(config),
    tlsNames: config.raft.tlsNames,
    changeSecret: (end) => rotateClusterSecret(node, end),
    withoutNewcomers: (run, end) => withJoinsBlocked(node, run, end),
  };
}

/** What the routes of Patroni and ramd need. */
function compatibilityOf(
  { config, connections, relay, resources, stopping }: Node,
): Pick<
  NodeContext,
  "openPatroniStatus" | "serverFacts" | "identityAt" | "protection"
> {
  return {
    openPatroniStatus: config.api.openPatroniStatus,
    serverFacts: resources.serverFacts,
    identityAt: (id, address) =>
      queryBootstrapState(relay.http(), { id, address }, stopping.signal),
    protection: () => ({
      trustsLoopback: config.api.trustLoopback,
      isAudited: config.log.audit !== "off",
      connections: connections.api?.().connections ?? 0,
    }),
  };
}

/** Cluster ids in etcd are 64-bit numbers. */
function clusterNumberOf(name: string): string {
  const digest = createHash("sha256").update(name).digest();
  return digest.readBigUInt64BE().toString();
}
