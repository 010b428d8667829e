import { invariant, randomIdentity, systemRandom } from "../../base/mod.ts";
import {
  type Configuration,
  type ConfigurationChange,
  decodeConfiguration,
  encodeConfiguration,
  type Entry,
  type Index,
  type NodeId,
} from "../core/mod.ts";
import { RaftError } from "../errors.ts";
import { createMemoryLogStore } from "../log/mod.ts";
import {
  RAFT_OPERATION_KINDS,
  type RaftLogStore,
  type RaftOperation,
  type StoredLog,
} from "../ports.ts";
import { createMemoryNetwork } from "../transport/mod.ts";
import { type Driver, enqueueInput, snapshotNow } from "./driver.ts";
import {
  bootstrapRaftNode,
  createRaftNodeState,
  initializeRaftNode,
  observedDriver,
  type RaftNodeState,
  runningDriver,
  startRaftNode,
  stopRaftNode,
  validateNewMember,
  withLeaderHint,
} from "./lifecycle.ts";
import { hasRoomForOperation, type OperationDone } from "./operations.ts";
import { addProposal, type ProposalOutcome } from "./proposals.ts";
import { addRead } from "./reads.ts";
import { COMMAND_HEADER_BYTES } from "./sessions.ts";
import {
  type AppliedOperation,
  type CallOptions,
  type ChangeOptions,
  coreOptionsOf,
  leadershipOf,
  type ProposeOptions,
  type RaftServer,
  type RaftServerOptions,
  raftStatusOf,
  type RaftTuning,
  type ReadOptions,
  type StopOptions,
} from "./types.ts";

/** The default timeout of a call. */
const DEFAULT_CALL_TIMEOUT_MS = 5000;
/** The chunk size for copying a snapshot. */
const COPY_BYTES = 1 << 20;

/**
 * Creates a Raft node.
 *
 * @param options Its id, settings, state machine, store and transport.
 * @returns The node, not yet started.
 * @throws {RaftError} If the cluster's settings are invalid.
 *
 * @example A cluster of one
 * ```ts
 * import { createCounterMachine, encodeCounterOperation } from "../../docs/examples/counter_machine.ts";
 * import { createMemoryLogStore, createMemoryNetwork } from "../log/mod.ts";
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

/** Proposes an operation and waits until it is applied. */
function proposeRaftOperation(
  node: RaftNodeState,
  operation: RaftOperation,
  { timeoutMs = DEFAULT_CALL_TIMEOUT_MS, forward = true, isWanted }:
    ProposeOptions,
): Promise<AppliedOperation> {
  const driver = runningDriver(node);
  const { proposals, ports, core } = driver;
  checkOperation(node, operation);
  if (!forward && core.role !== "leader") {
    const message =
      "This node is not the leader; send the operation to the leader";
    const error = new RaftError("not_leader", message);
    return Promise.reject(withLeaderHint(driver, error));
  }
  return new Promise((resolve, reject) => {
    const done = (outcome: ProposalOutcome): void => {
      if (outcome.kind === "failed") reject(outcome.error);
      else resolve({ index: outcome.index, result: outcome.result });
    };
    addProposal(proposals, ports, operation, timeoutMs, done, isWanted);
    ports.wake();
  });
}

/** Validates locally, because the transport may be unable to carry an oversized operation to the leader. */
function checkOperation(
  { coreOptions }: RaftNodeState,
  { kind, data }: RaftOperation,
): void {
  if (!RAFT_OPERATION_KINDS.includes(kind)) {
    const kinds = RAFT_OPERATION_KINDS.join(", ");
    const message =
      `Operation kind "${kind}" is unknown; choose one of ${kinds}`;
    throw new RaftError("bad_call", message);
  }
  const maxBytes = coreOptions.maxEntryBytes - COMMAND_HEADER_BYTES;
  if (data.length <= maxBytes) return;
  const message = `An operation of ${data.length} bytes exceeds the limit of ` +
    `${maxBytes}; split it, or raise the quota`;
  throw new RaftError("too_large", message);
}

/** Runs a query on the state machine; linearizable by default. */
function readStateMachine<T>(
  node: RaftNodeState,
  query: () => T,
  { timeoutMs = DEFAULT_CALL_TIMEOUT_MS, consistency = "linearizable" }:
    ReadOptions,
): Promise<T> {
  const { reads, ports } = runningDriver(node);
  return new Promise((resolve, reject) => {
    const answer = (error: RaftError | null): void => {
      if (error) return reject(error);
      try {
        resolve(query());
      } catch (thrown) {
        reject(thrown);
      }
    };
    if (consistency === "stale") return answer(null);
    const nowMs = node.clock.nowMs();
    addRead(reads, nowMs, nowMs + timeoutMs, answer);
    ports.wake();
  });
}

/** Changes the configuration, and waits until that is committed. */
function changeMembership(
  node: RaftNodeState,
  value: ConfigurationChange,
  options: ChangeOptions = {},
): Promise<void> {
  const { expectedIndex = null, force = false } = options;
  return runOperation(node, options, (driver, deadlineMs, done) => {
    const { operations } = driver;
    const requestId = operations.nextRequestId++;
    operations.changes.set(requestId, { deadlineMs, done, entry: null });
    enqueueInput(driver, {
      kind: "change",
      requestId,
      change: value,
      expectedIndex,
      force,
    });
  });
}

/** Transfers leadership, and waits until another member is the leader. */
function requestLeadershipTransfer(
  node: RaftNodeState,
  target: NodeId,
  options: CallOptions = {},
): Promise<void> {
  const { core } = runningDriver(node);
  if (core.role === "leader" && target === core.id) return Promise.resolve();
  const fromTerm = core.term;
  return runOperation(node, options, (driver, deadlineMs, done) => {
    const { transfers } = driver.operations;
    transfers.push({ deadlineMs, fromTerm, done, started: false });
    enqueueInput(driver, { kind: "transfer", target });
  });
}

function runOperation(
  node: RaftNodeState,
  { timeoutMs = DEFAULT_CALL_TIMEOUT_MS }: CallOptions,
  begin: (driver: Driver, deadlineMs: number, done: OperationDone) => void,
): Promise<void> {
  const driver = runningDriver(node);
  if (!hasRoomForOperation(driver.operations)) {
    const message =
      "Too many changes of members or leadership are under way; try again";
    return Promise.reject(new RaftError("busy", message));
  }
  return new Promise((resolve, reject) => {
    begin(driver, node.clock.nowMs() + timeoutMs, (error) => {
      if (error) reject(withLeaderHint(driver, error));
      else resolve();
    });
  });
}

/** Committed entries that are still in memory. */
function readLog(
  node: RaftNodeState,
  from: Index,
  limit: number,
): readonly Entry[] {
  const { log, commit } = runningDriver(node).core;
  const start = Math.max(from - log.baseIndex - 1, 0);
  const end = Math.min(start + limit, commit - log.baseIndex);
  return log.entries.slice(start, Math.max(start, end));
}

/** Changes the timeouts and limits of a running node. */
function tuneRaftNode(node: RaftNodeState, tuning: RaftTuning): void {
  const driver = runningDriver(node);
  // Not `core.options`: the core applies an earlier change only in its next turn.
  const now = node.coreOptions;
  const {
    heartbeatIntervalMs = now.heartbeatIntervalMs,
    electionTimeoutMs = now.electionTimeoutMs,
    snapshotDistance = driver.policy.distanceEntries,
    maxAppendEntries = now.maxAppendEntries,
  } = tuning;
  if (!(Number.isSafeInteger(maxAppendEntries) && maxAppendEntries > 0)) {
    const text = `maxAppendEntries ${maxAppendEntries} must be 1 or more`;
    throw new RaftError("bad_call", text);
  }
  const options = {
    ...coreOptionsOf({
      ...node.options.cluster,
      heartbeatIntervalMs,
      electionTimeoutMs,
      snapshotDistance,
    }),
    maxAppendEntries,
  };
  driver.policy = { ...driver.policy, distanceEntries: snapshotDistance };
  node.coreOptions = options;
  enqueueInput(driver, { kind: "retune", options });
}

/** An in-memory single-member cluster, built from the log of a member whose cluster lost its quorum. */
export interface SingleMemberCluster {
  /** The configuration of the old cluster. */
  readonly former: Configuration;
  /** The member. It is the leader, and commits to memory only. */
  readonly raft: RaftServer;
  /**
   * Stops the in-memory cluster and writes its new entries to the member's store atomically. From then on the member
   * belongs to the new cluster.
   */
  keep(): Promise<void>;
  /** Closes the store. Without a call of `keep`, all changes are discarded. */
  close(): Promise<void>;
}

/**
 * Starts a member in memory as a single-member cluster. Its store stays locked and unchanged.
 *
 * The whole log is committed, as by any new leader: an entry may be committed without this member knowing. The caller
 * must give the member a new key, or the former members could still connect to it.
 *
 * @param options The member; its transport is not used.
 * @throws {RaftError} If the store is empty, or the node is not a member.
 */
export async function startSingleMemberCluster(
  options: Omit<RaftServerOptions, "transport">,
): Promise<SingleMemberCluster> {
  const { id, cluster, store } = options;
  const stored = await store.open({
    clusterId: cluster.clusterId,
    nodeId: id,
    incarnation: randomIdentity(systemRandom()),
  });
  try {
    const former = newestConfiguration(stored);
    const draft = createMemoryLogStore();
    await copyLog(store, stored, draft);
    const first = firstEntry(stored, former, id);
    await draft.append({
      hardState: { term: first.term, votedFor: id, commit: first.index },
      entries: [first],
    });
    const raft = createRaftServer({
      ...options,
      // No snapshots: `keep` needs all new entries.
      cluster: { ...cluster, snapshotDistance: 0 },
      store: draft,
      transport: createMemoryNetwork().transport(id),
    });
    await raft.start();
    raft.forceElection();
    return {
      former,
      raft,
      keep: async () => {
        await raft.stop({ handOver: false });
        const { hardState, entries } = await draft.open(stored.identity);
        const made = entries.filter(({ index }) => index >= first.index);
        await store.append({ hardState, entries: made });
      },
      close: async () => {
        await raft.stop({ handOver: false });
        await store.close();
      },
    };
  } catch (error) {
    await store.close();
    throw error;
  }
}

function newestConfiguration(
  { entries, snapshot }: StoredLog,
): Configuration {
  const newest = entries.findLast(({ kind }) => kind === "configuration");
  const configuration = newest === undefined
    ? snapshot?.configuration
    : decodeConfiguration(newest.data);
  if (configuration !== undefined) return configuration;
  throw new RaftError("bad_call", "The node belongs to no group yet");
}

async function copyLog(
  store: RaftLogStore,
  { identity, snapshot, baseIndex, entries }: StoredLog,
  draft: RaftLogStore,
): Promise<void> {
  await draft.open(identity);
  if (snapshot !== null) {
    const { index, term, configuration, configurationIndex } = snapshot;
    const writer = await draft.beginSnapshot({
      index,
      term,
      configuration,
      configurationIndex,
    });
    for (let at = 0; at < snapshot.sizeBytes;) {
      const piece = await store.readSnapshot(index, at, COPY_BYTES);
      invariant(piece.length > 0, "a snapshot has the size that it says");
      await writer.write(piece);
      at += piece.length;
    }
    await writer.commit();
    await draft.reset(index, term);
  }
  const from = snapshot?.index ?? baseIndex;
  const left = entries.filter(({ index }) => index > from);
  await draft.append({ hardState: null, entries: left });
}

/** The configuration entry that leaves only this member, in a term above all that it has seen. */
function firstEntry(
  { identity, hardState, snapshot, entries }: StoredLog,
  former: Configuration,
  id: number,
): Entry {
  const own = former.members.find((member) =>
    member.id === id && member.incarnation === identity.incarnation
  );
  if (own === undefined) {
    throw new RaftError("membership", `Node ${id} was removed from its group`);
  }
  const last = entries.at(-1) ?? snapshot ?? { index: 0 };
  const members = [{ ...own, role: "voter", promoteTo: null } as const];
  return {
    index: Math.max(last.index, snapshot?.index ?? 0) + 1,
    term: hardState.term + 1,
    kind: "configuration",
    data: encodeConfiguration({ ...former, members }),
  };
}
