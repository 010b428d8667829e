import type { NodeContext } from "../../../../server/context.ts";
import { createActivityRecorder } from "../../../../server/platform/observe/event_journal.ts";
import { createNodeMachine } from "../../../../server/platform/state/machine.ts";
import type { BridgeContext } from "../../../../server/sql/context.ts";
import { startHealthMonitor } from "../../../../server/sql/health.ts";

/** The context of a node that waits for its peers to bootstrap the cluster. */
export function contextBeforeBootstrap(): BridgeContext {
  const node: Partial<NodeContext> = {
    id: 1,
    name: "node1",
    version: "1.2.3",
    clusterName: "test",
    raftAddress: "127.0.0.1:7400",
    maxEntryBytes: 1024,
    startedAtMs: 0,
    nowMs: () => performance.now(),
    stage: () => "founding",
    waitingFor: () => "Waiting for node 2 to found the cluster",
    isStopping: () => false,
    isDiskFull: () => false,
    ha: () => null,
    machine: createNodeMachine(),
  };
  const traffic = {
    messagesReceived: 0,
    heartbeatsSent: 0,
    electionsStarted: 0,
  };
  const context: Partial<BridgeContext> = {
    // The test fails if the code calls anything that is unavailable before bootstrap.
    node: node as NodeContext,
    activity: createActivityRecorder(() => traffic),
    pending: new Set(),
    connections: { now: 0, max: 10 },
    traffic: () => traffic,
    failedAppends: { count: 0 },
    settings: () => [],
    link: () => null,
    watchers: () => [],
    keys: { puts: 0, deletes: 0, gets: 0 },
    hasAdminToken: false,
    recentLogs: () => [],
    metricSamples: () => Promise.resolve([{ name: "up", pairs: [], value: 1 }]),
    setDebug: () => {},
    stopNode: () => {},
    health: startHealthMonitor({
      node: node as NodeContext,
      clock: { nowMs: () => 0, after: () => ({ cancel: () => {} }) },
      periodMs: () => 1000,
      onCheck: () => {},
    }),
    forwardsWrites: () => false,
  };
  return context as BridgeContext;
}
