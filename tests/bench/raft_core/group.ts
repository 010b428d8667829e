import { present, seededRandom } from "../../../base/mod.ts";
import { createCounterMachine, encodeCounterOperation } from "../../../docs/examples/counter_machine.ts";
import {
  DEFAULT_CORE_OPTIONS,
  encodeConfiguration,
  type Entry,
  type Member,
  type NodeId,
  type RaftOperation,
  type StoredLog,
} from "../../../raft/mod.ts";
import { Driver } from "../../../raft/node/driver.ts";
import type { DriverDisk } from "../../../raft/node/mod.ts";

const SIZE = 3;
const LEADER: NodeId = 1;
/** The simulated time per batch, long enough to trigger occasional heartbeats. */
const BATCH_MS = 0.1;

/** Three nodes, core and driver each, in one thread: messages and writes are calls in a queue. */
export interface BenchGroup {
  nowMs: number;
  readonly drivers: Map<NodeId, Driver>;
  /** The drivers that are waiting to run. */
  readonly awake: Set<Driver>;
  /** Pending disk callbacks. A disk never calls back synchronously. */
  readonly answers: (() => void)[];
}

/** Creates a group with node 1 as the leader. */
export function createGroup(): BenchGroup {
  const group: BenchGroup = { nowMs: 0, drivers: new Map(), awake: new Set(), answers: [] };
  const first = firstEntry();
  for (let id = 1; id <= SIZE; id++) {
    group.drivers.set(id, createNode(group, id, first));
  }
  const leader = present(group.drivers.get(LEADER), "node 1");
  leader.enqueue({ kind: "campaign" });
  settle(group);
  if (leader.core.role !== "leader") throw new Error("Node 1 does not lead");
  return group;
}

function firstEntry(): Entry {
  const members: Member[] = [];
  for (let id = 1; id <= SIZE; id++) {
    members.push({ id, incarnation: id, role: "voter", promoteTo: null, address: "" });
  }
  const data = encodeConfiguration({ members });
  return { index: 1, term: 1, kind: "configuration", data };
}

function createNode(group: BenchGroup, id: NodeId, first: Entry): Driver {
  const stored: StoredLog = {
    identity: { clusterId: "bench", nodeId: id, incarnation: id },
    hardState: { term: 1, votedFor: 0, commit: 1 },
    snapshot: null,
    baseIndex: 0,
    baseTerm: 0,
    entries: [first],
  };
  const driver: Driver = new Driver(stored, DEFAULT_CORE_OPTIONS, {
    distanceEntries: 0,
    minLogBytes: 0,
    readBytes: 1 << 20,
  }, {
    disk: memoryDisk(group),
    machine: createCounterMachine(),
    random: seededRandom(id),
    observer: {},
    nowMs: () => group.nowMs,
    send: (message) => {
      const receiver = present(group.drivers.get(message.to), "a receiver");
      receiver.enqueue({ kind: "message", message });
    },
    probe: () => {},
    afterSending: (run) => run(),
    setPeers: () => {},
    wake: () => void group.awake.add(driver),
    fail: (error) => {
      throw error;
    },
    changed: () => {},
  });
  return driver;
}

/** A disk that stores nothing and completes each write in the next turn. The core holds the log. */
function memoryDisk({ answers }: BenchGroup): DriverDisk {
  const unused = (): never => {
    throw new Error("The group takes no snapshots");
  };
  return {
    append: (_batch, done) => void answers.push(() => done(null)),
    compact: unused,
    reset: unused,
    beginSnapshot: unused,
    readSnapshot: unused,
  };
}

/** Runs drivers and disk callbacks until the group is idle. */
function settle({ awake, answers }: BenchGroup): void {
  while (awake.size > 0 || answers.length > 0) {
    for (const answer of answers.splice(0)) answer();
    const turn = [...awake];
    awake.clear();
    for (const driver of turn) driver.run();
  }
}

const OPERATION: RaftOperation = { kind: "custom", data: encodeCounterOperation({ type: "increment", by: 1 }) };

/**
 * Proposes a batch on the leader and runs the group until it is idle. The leader has then applied the batch. The
 * followers have persisted it, and learn of the commit with the next batch.
 */
export function proposeBatch(group: BenchGroup, size: number): void {
  const { proposals } = present(group.drivers.get(LEADER), "node 1");
  let applied = 0;
  for (let at = 0; at < size; at++) {
    proposals.add(OPERATION, Infinity, (outcome) => {
      if ("result" in outcome) applied += 1;
    });
  }
  settle(group);
  group.nowMs += BATCH_MS;
  if (applied !== size) throw new Error(`${applied} of ${size} were applied`);
}

/** Advances time by one heartbeat. Returns whether all nodes have the same applied index. */
export function drainBenchGroup(group: BenchGroup): boolean {
  const { drivers } = group;
  group.nowMs += DEFAULT_CORE_OPTIONS.heartbeatIntervalMs;
  for (const driver of drivers.values()) group.awake.add(driver);
  settle(group);
  const applied = [...drivers.values()].map(({ applier }) => applier.applied);
  return new Set(applied).size === 1;
}
