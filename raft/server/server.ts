import { enqueueInput, snapshotNow } from "../driver/mod.ts";
import { RaftError } from "../errors.ts";
import {
  changeMembership,
  proposeRaftOperation,
  readLog,
  readStateMachine,
  requestLeadershipTransfer,
} from "./calls.ts";
import {
  bootstrapRaftNode,
  initializeRaftNode,
  startRaftNode,
  stopRaftNode,
} from "./lifecycle.ts";
import { validateNewMember } from "./members.ts";
import {
  createRaftNodeState,
  observedDriver,
  type RaftNodeState,
  runningDriver,
} from "./node.ts";
import { leadershipOf, raftStatusOf } from "./status.ts";
import { tuneRaftNode } from "./tune.ts";
import type { RaftServer, RaftServerOptions, StopOptions } from "./types.ts";

/**
 * Creates a Raft node.
 *
 * @param options Its id, settings, state machine, store and transport.
 * @returns The node, not yet started.
 * @throws {RaftError} If the cluster's settings are invalid.
 *
 * @example A cluster of one
 * ```ts
 * import { createCounterMachine, encodeCounterOperation } from "../machines/mod.ts";
 * import { createMemoryLogStore, createMemoryNetwork } from "../memory/mod.ts";
 * import { createRaftServer } from "./server.ts";
 *
 * const stateMachine = createCounterMachine();
 * const server = createRaftServer({
 *   id: 1,
 *   cluster: { clusterId: "example", electionTimeoutMs: 200, heartbeatIntervalMs: 50 },
 *   stateMachine,
 *   store: createMemoryLogStore(),
 *   transport: createMemoryNetwork().transport(1),
 * });
 * const { identity } = await server.initialize();
 * await server.bootstrap([{ id: 1, incarnation: identity.incarnation, address: "" }]);
 * await server.start();
 * const data = encodeCounterOperation({ type: "increment", by: 2 });
 * await server.proposeOperation({ kind: "custom", data });
 * const value = await server.read(() => stateMachine.value());
 * await server.stop();
 * if (value !== 2) throw new Error(`Expected 2, got ${value}`);
 * ```
 */
export function createRaftServer(options: RaftServerOptions): RaftServer {
  const node = createRaftNodeState(options);
  return {
    initialize: () => initializeRaftNode(node),
    bootstrap: (members) => bootstrapRaftNode(node, members),
    start: () => startRaftNode(node),
    stop: (stopOptions = {}) => stop(node, stopOptions),
    stopped: node.ended.promise,
    proposeOperation: async (operation, proposeOptions = {}) =>
      await proposeRaftOperation(node, operation, proposeOptions),
    read: async (query, readOptions = {}) =>
      await readStateMachine(node, query, readOptions),
    ...membershipOf(node),
    transferLeadership: async (target = 0, callOptions = {}) =>
      await requestLeadershipTransfer(node, target, callOptions),
    forceElection: () =>
      enqueueInput(runningDriver(node), { kind: "campaign" }),
    takeSnapshot: () => snapshotNow(runningDriver(node)),
    tune: (tuning) => tuneRaftNode(node, tuning),
    readLog: (from, limit) => readLog(node, from, limit),
    status: () => raftStatusOf(observedDriver(node)),
    term: () => observedDriver(node).core.term,
    leadership: () => leadershipOf(observedDriver(node)),
    onChange(listener): () => void {
      node.listeners.add(listener);
      return () => void node.listeners.delete(listener);
    },
  };
}

type Membership = Pick<
  RaftServer,
  | "addMember"
  | "removeMember"
  | "promoteMember"
  | "moveMember"
  | "rekeyMember"
>;

function membershipOf(node: RaftNodeState): Membership {
  return {
    async addMember(
      { id, incarnation, address, key, role },
      options,
    ): Promise<void> {
      const problem = validateNewMember({ id, incarnation });
      if (problem) throw new RaftError("membership", problem);
      const promoteTo = role === "learner" ? null : role ?? "voter";
      const value = { kind: "add", id, incarnation, address } as const;
      const known = key === undefined ? {} : { key };
      await changeMembership(node, { ...value, ...known, promoteTo }, options);
    },
    removeMember: async (id, options) =>
      await changeMembership(node, { kind: "remove", id }, options),
    promoteMember: async (id, role = "voter", options = {}) =>
      await changeMembership(node, { kind: "promote", id, role }, options),
    moveMember: async (id, address, options) =>
      await changeMembership(node, { kind: "move", id, address }, options),
    rekeyMember: async (id, key, options) =>
      await changeMembership(node, { kind: "rekey", id, key }, options),
  };
}

async function stop(
  node: RaftNodeState,
  options: StopOptions,
): Promise<void> {
  const { handOver = true, timeoutMs = node.coreOptions.electionTimeoutMs } =
    options;
  const { phase } = node;
  const leads = handOver && phase.kind === "running" &&
    phase.driver.core.role === "leader";
  // Stop even if the transfer fails.
  if (leads) {
    await requestLeadershipTransfer(node, 0, { timeoutMs }).catch(() => {});
  }
  await stopRaftNode(node, null);
}
