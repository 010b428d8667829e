import { systemClock } from "../../base/mod.ts";
import { bootstrapServers } from "../../docs/examples/bootstrap_servers.ts";
import {
  createMemoryLogStore,
  createMemoryNetwork,
  createRaftServer,
} from "../../raft/mod.ts";
import type { NodeContext } from "../../server/context.ts";
import { createClusterMonitor } from "../../server/health/monitor.ts";
import { Problem } from "../../server/platform/http/problem.ts";
import {
  createActivityRecorder,
  createEventJournal,
} from "../../server/platform/observe/event_journal.ts";
import { createLogLevelControl } from "../../server/platform/observe/logger.ts";
import { createNodeMachine } from "../../server/platform/state/machine.ts";

/** An in-memory single-node cluster without PostgreSQL. Requests complete immediately. */
export interface MemoryNode extends AsyncDisposable {
  readonly context: NodeContext;
  /** Everything that callers can change, as text. */
  state(): string;
}

/** The maximum entry size. It is small so that inputs reach the limit. */
export const FUZZ_ENTRY_BYTES = 16_384;

const TRAFFIC = { messagesReceived: 0, heartbeatsSent: 0, electionsStarted: 0 };

type Parts = Pick<NodeContext, "machine" | "raft" | "stopSignal">;

/** Bootstraps a {@linkcode MemoryNode}. */
export async function openMemoryNode(): Promise<MemoryNode> {
  const machine = createNodeMachine();
  const raft = createRaftServer({
    id: 1,
    cluster: {
      clusterId: "fuzz",
      snapshotDistance: 1000,
      maxEntrySizeBytes: FUZZ_ENTRY_BYTES,
    },
    stateMachine: machine,
    store: createMemoryLogStore(),
    transport: createMemoryNetwork().transport(1),
  });
  await bootstrapServers(
    new Map([[1, raft]]),
    new Map([[1, "127.0.0.1:7400"]]),
  );
  await raft.read(() => {});
  const stopping = new AbortController();
  const context = contextOf({ machine, raft, stopSignal: stopping.signal });
  return {
    context,
    state: () =>
      JSON.stringify({
        revision: machine.kv.revision(),
        log: machine.log.lastPosition(),
        configuration: raft.status().configuration,
        settings: machine.settings(),
        cluster: machine.cluster().phase,
        sql: machine.sql(),
        level: context.logLevel.current(),
      }),
    [Symbol.asyncDispose]: async () => {
      stopping.abort();
      await raft.stop({ handOver: false });
    },
  };
}

function contextOf({ machine, raft, stopSignal }: Parts): NodeContext {
  const clock = systemClock();
  return {
    id: 1,
    name: "node1",
    clusterName: "fuzz",
    clusterNumber: "1",
    version: "1.2.3",
    kind: "witness",
    incarnation: 1,
    raftAddress: "127.0.0.1:7400",
    apiAddress: "127.0.0.1:7401",
    schemes: { peers: "http", api: "http" },
    serverLog: null,
    maxEntryBytes: FUZZ_ENTRY_BYTES,
    metricsNeedToken: false,
    openPatroniStatus: false,
    serverFacts: () => Promise.resolve(null),
    reloadConfig: () => Promise.resolve({ kind: "failed" }),
    identityAt: () => Promise.reject(new Error("It stays alone")),
    protection: () => ({
      trustsLoopback: false,
      isAudited: false,
      connections: 0,
    }),
    auditEntries: () => [],
    monitor: createClusterMonitor(() => Date.now()),
    raft,
    machine,
    startedAtMs: 0,
    nowMs: () => clock.nowMs(),
    stage: () => "running",
    waitingFor: () => null,
    isDiskFull: () => false,
    isStopping: () => false,
    stopSignal,
    peer: () => null,
    ha: () => null,
    superuser: "postgres",
    instance: () => null,
    activity: createActivityRecorder(() => TRAFFIC),
    resetMetrics: () => {},
    journal: createEventJournal(() => Date.now()),
    picture: () => ({
      stage: "running",
      waitingFor: null,
      raft: raft.leadership(),
      members: raft.status().members,
      cluster: machine.cluster(),
      settings: machine.settings(),
      isDiskFull: false,
      postgres: new Map(),
    }),
    tracing: null,
    logLevel: createLogLevelControl("info", () => {}),
    router: () => null,
    attachedRouters: () => null,
    proposalEnded: () => {},
    // Adding a member that does not exist would cost the cluster its quorum.
    order: () => Promise.reject(new Problem("conflict", "It stays alone")),
    askMember: () => Promise.reject(new Problem("conflict", "It has no files")),
    renewKey: () => Promise.resolve(),
    secret: () => "",
    authority: () => Promise.resolve(null),
    apiPin: () => Promise.resolve(null),
    tlsNames: [],
    changeSecret: () => Promise.resolve(),
    withoutNewcomers: (run) => run(),
  };
}
