import type { ConfigurationChange, Entry, Index, NodeId } from "../core/mod.ts";
import {
  addProposal,
  addRead,
  COMMAND_HEADER_BYTES,
  type Driver,
  enqueueInput,
  hasRoomForOperation,
  type OperationDone,
  type ProposalOutcome,
} from "../driver/mod.ts";
import { RaftError } from "../errors.ts";
import { RAFT_OPERATION_KINDS, type RaftOperation } from "../ports.ts";
import { type RaftNodeState, runningDriver, withLeaderHint } from "./node.ts";
import type {
  AppliedOperation,
  CallOptions,
  ChangeOptions,
  ProposeOptions,
  ReadOptions,
} from "./types.ts";

/** The default timeout of a call. */
const DEFAULT_CALL_TIMEOUT_MS = 5000;

/** Proposes an operation and waits until it is applied. */
export function proposeRaftOperation(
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
export function readStateMachine<T>(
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
export function changeMembership(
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
export function requestLeadershipTransfer(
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
export function readLog(
  node: RaftNodeState,
  from: Index,
  limit: number,
): readonly Entry[] {
  const { log, commit } = runningDriver(node).core;
  const start = Math.max(from - log.baseIndex - 1, 0);
  const end = Math.min(start + limit, commit - log.baseIndex);
  return log.entries.slice(start, Math.max(start, end));
}
