import { messageOf, present, randomBelow } from "../../base/mod.ts";
import {
  type Configuration,
  type Core,
  type CoreInput,
  type CoreOptions,
  createCore,
  drain,
  type Effects,
  type Entry,
  type HardState,
  type Index,
  latestConfiguration,
  nextDeadlineMs,
  type NodeId,
  type PersistBatch,
  type Role,
  type SnapshotMeta,
  step,
  type Term,
} from "../core/mod.ts";
import { RaftError } from "../errors.ts";
import type { LogBatch, StoredLog } from "../ports.ts";
import { type Applier, applyCommitted, createApplier } from "./applier.ts";
import {
  createPendingOperations,
  failOperations,
  onChangeOutcome,
  onTransferOutcome,
  operationsDeadlineMs,
  type PendingOperations,
  settleOperations,
} from "./operations.ts";
import type { DriverPorts } from "./ports.ts";
import {
  createProposals,
  failProposals,
  onProposalRefused,
  type Proposals,
  resendProposals,
  resolveProposalsFromSnapshot,
  sweepProposals,
  takeUnsentProposals,
} from "./proposals.ts";
import {
  answerReads,
  createReads,
  failReads,
  onReadOutcome,
  type Reads,
  sweepReads,
  takeReadRequest,
} from "./reads.ts";
import {
  createSnapshots,
  executeSnapshotCommand,
  installSnapshot,
  isSnapshotDue,
  restoreMachine,
  type SnapshotPolicy,
  type Snapshots,
  takeSnapshot,
} from "./snapshots.ts";

/** The maximum number of rounds of feeding and draining the core in one `runDriver`. */
const MAX_ROUNDS_PER_TURN = 4;

/** With at most this many entries, messages are sent before the disk write starts. */
const MAX_ENTRIES_SENT_FIRST = 8;

/** The arguments of {@linkcode createDriver}. */
interface DriverStart {
  readonly stored: StoredLog;
  readonly options: CoreOptions;
  readonly policy: SnapshotPolicy;
  readonly ports: DriverPorts;
}

/** One node: the pure core, and the state needed to execute its effects. */
export interface Driver {
  readonly core: Core;
  policy: SnapshotPolicy;
  readonly ports: DriverPorts;
  readonly applier: Applier;
  readonly persister: Persister;
  readonly proposals: Proposals;
  readonly reads: Reads;
  readonly operations: PendingOperations;
  readonly snapshots: Snapshots;
  readonly inputs: CoreInput[];
  /** Why the driver stopped; null while it runs. */
  stopped: RaftError | null;
  /** The leader to which proposals were last sent. */
  readonly lastLeader: { term: number; leaderId: NodeId };
  /** The state last reported through the ports. */
  readonly reported: {
    term: number;
    leaderId: NodeId;
    role: Role | null;
    commit: number;
    applied: number;
    snapshot: SnapshotMeta | null;
    configuration: Configuration | null;
  };
}

/**
 * Creates a node's driver from its stored state.
 *
 * @param start Stored state, options and ports.
 * @returns A driver in the follower role; call `runDriver` to start it.
 */
export function createDriver(start: DriverStart): Driver {
  const { stored, options, policy } = start;
  const { ports } = start;
  const core = createCore({
    id: stored.identity.nodeId,
    incarnation: stored.identity.incarnation,
    options,
    seed: randomBelow(ports.random, 0x7fffffff),
    nowMs: ports.nowMs(),
    hardState: stored.hardState,
    snapshot: stored.snapshot,
    baseIndex: stored.baseIndex,
    baseTerm: stored.baseTerm,
    entries: stored.entries,
  });
  const driver: Driver = {
    core,
    policy,
    ports: { ...ports, fail: (error) => failDriver(driver, ports, error) },
    applier: createApplier(),
    persister: createPersister(),
    proposals: createProposals(),
    reads: createReads(1 + randomBelow(ports.random, 0x7fffffff)),
    operations: createPendingOperations(),
    snapshots: createSnapshots(),
    inputs: [],
    stopped: null,
    lastLeader: { term: 0, leaderId: 0 },
    reported: {
      term: -1,
      leaderId: 0,
      role: null,
      commit: -1,
      applied: -1,
      snapshot: null,
      configuration: null,
    },
  };
  if (stored.snapshot) {
    restoreMachine(
      driver.applier,
      stored.snapshot,
      policy,
      driver.ports,
      () => {
        driver.applier.restoring = false;
        ports.wake();
      },
    );
  }
  return driver;
}

/** Queues an input for the next `runDriver`. */
export function enqueueInput(driver: Driver, value: CoreInput): void {
  if (driver.stopped) return;
  driver.inputs.push(value);
  driver.ports.wake();
}

/** Processes queued inputs and expired timers, and executes the effects. */
export function runDriver(driver: Driver): void {
  if (driver.stopped) return;
  failOnThrow(driver, () => runTurn(driver));
}

/** Calls `run` and stops the node if it throws. */
function failOnThrow({ ports }: Driver, run: () => void): void {
  try {
    run();
  } catch (error) {
    ports.fail(error instanceof Error ? error : new Error(String(error)));
  }
}

function runTurn(driver: Driver): void {
  const { core, ports, applier, proposals, reads } = driver;
  const nowMs = ports.nowMs();
  step(core, nowMs, { kind: "tick" });
  for (const value of driver.inputs.splice(0)) {
    step(core, nowMs, value);
    if (value.kind === "installed") applier.restoring = false;
  }
  const resendAfterMs = core.options.electionTimeoutMs;
  sweepProposals(proposals, nowMs, resendAfterMs);
  sweepReads(reads, nowMs, resendAfterMs);
  let more = false;
  for (let round = 0; round < MAX_ROUNDS_PER_TURN; round++) {
    noteLeader(driver);
    const fed = submitPending(driver, nowMs);
    if (round > 0 && !fed) break;
    executeEffects(driver, drain(core));
    more = applyCommitted(applier, core, ports, proposals);
    answerReads(reads, applier.restoring ? 0 : applier.applied);
  }
  settleOperations(driver.operations, core, nowMs);
  reportChanges(driver);
  maybeSnapshot(driver);
  if (more) ports.wake();
}

/** Resends all proposals after a leader change, because the old leader may have lost them. */
function noteLeader(driver: Driver): void {
  const { core, lastLeader } = driver;
  const same = core.term === lastLeader.term &&
    core.leaderId === lastLeader.leaderId;
  if (same || core.leaderId === 0) return;
  lastLeader.term = core.term;
  lastLeader.leaderId = core.leaderId;
  resendProposals(driver.proposals);
}

/** Passes pending proposals and reads to the core. Returns whether there were any. */
function submitPending(driver: Driver, nowMs: number): boolean {
  const { core, ports, proposals, reads } = driver;
  const hasLeader = core.leaderId !== 0;
  const unsent = takeUnsentProposals(proposals, ports, hasLeader);
  if (unsent.length > 0) {
    step(core, nowMs, { kind: "propose", proposals: unsent });
  }
  const requestId = takeReadRequest(reads, nowMs, hasLeader);
  if (requestId !== null) step(core, nowMs, { kind: "read", requestId });
  return unsent.length > 0 || requestId !== null;
}

function executeEffects(driver: Driver, effects: Effects): void {
  const { ports, persister, core } = driver;
  if (effects.persist) {
    const { entries } = effects.persist;
    ports.observer.appending?.(entries, core.role === "leader");
    enqueueBatch(persister, effects.persist, ports.nowMs());
  }
  for (const message of effects.messages) ports.send(message);
  for (const outcome of effects.reads) onReadOutcome(driver.reads, outcome);
  for (const refused of effects.refused) {
    onProposalRefused(driver.proposals, refused);
  }
  for (const outcome of effects.changes) {
    onChangeOutcome(driver.operations, core, outcome);
  }
  for (const outcome of effects.transfers) {
    onTransferOutcome(driver.operations, outcome);
  }
  for (const peer of effects.probes) ports.probe(peer);
  for (const command of effects.snapshots) {
    performSnapshot(driver, command);
  }
  if (!isWorthSendingFirst(core, effects)) return write(driver);
  ports.afterSending(() => {
    if (!driver.stopped) failOnThrow(driver, () => write(driver));
  });
}

function write(driver: Driver): void {
  writeNext(driver.persister, driver.ports, (seq) => {
    enqueueInput(driver, { kind: "persisted", seq });
  });
}

/**
 * The latency of a single put is a round trip plus a follower's disk write, not the leader's own write. So the append
 * is sent first (dissertation §10.2.1). A large batch is better written at once.
 */
function isWorthSendingFirst(core: Core, effects: Effects): boolean {
  const { messages, persist } = effects;
  return core.role === "leader" && messages.length > 0 && persist !== null &&
    persist.entries.length <= MAX_ENTRIES_SENT_FIRST;
}

function performSnapshot(
  driver: Driver,
  command: Effects["snapshots"][number],
): void {
  const { ports, persister, snapshots, core } = driver;
  if (command.kind === "compact") {
    const { index, term } = command;
    persister.queue.push({ kind: "compact", index, term });
    return;
  }
  if (command.kind === "install") {
    install(driver, command.keepLog);
    return;
  }
  const { snapshotChunkBytes } = core.options;
  executeSnapshotCommand(
    snapshots,
    command,
    ports,
    snapshotChunkBytes,
    (value) => {
      enqueueInput(driver, value);
    },
  );
}

function install(driver: Driver, keepLog: boolean): void {
  const { ports, persister, snapshots, applier, policy } = driver;
  installSnapshot(snapshots, applier, policy, ports, (snapshot) => {
    resolveProposalsFromSnapshot(
      driver.proposals,
      ports,
      applier.sessions,
      snapshot.index,
    );
    const finish = (): void =>
      enqueueInput(driver, { kind: "installed", snapshot });
    if (keepLog) return finish();
    const { index, term } = snapshot;
    persister.queue.push({ kind: "reset", index, term, done: finish });
    write(driver);
  });
}

function maybeSnapshot(driver: Driver): void {
  const { snapshots, policy, core, applier } = driver;
  if (!isSnapshotDue(snapshots, policy, core, applier)) return;
  snapshotNow(driver);
}

/** Takes a snapshot now, unless one is in progress or no entry was applied since the last. */
export function snapshotNow(driver: Driver): void {
  const { snapshots, core, applier, ports } = driver;
  const nothingNew = applier.applied <= (core.snapshot?.index ?? 0);
  if (snapshots.taking || applier.restoring || nothingNew) return;
  failOnThrow(driver, () => {
    takeSnapshot(snapshots, core, applier, ports, (value) => {
      enqueueInput(driver, value);
    });
  });
}

function reportChanges(driver: Driver): void {
  const { core, applier, reported, ports } = driver;
  const latest = latestConfiguration(core.configurations);
  const { configuration } = latest;
  if (configuration !== reported.configuration) {
    const peers = configuration.members.filter(({ id }) => id !== core.id);
    const addresses = peers.map(({ id, address }) => [id, address] as const);
    ports.setPeers(new Map(addresses), latest);
  }
  const same = core.term === reported.term &&
    core.leaderId === reported.leaderId &&
    core.role === reported.role && core.commit === reported.commit &&
    applier.applied === reported.applied &&
    core.snapshot === reported.snapshot &&
    configuration === reported.configuration;
  if (same) return;
  reported.role = core.role;
  reported.applied = applier.applied;
  reported.snapshot = core.snapshot;
  reported.term = core.term;
  reported.leaderId = core.leaderId;
  reported.commit = core.commit;
  reported.configuration = configuration;
  ports.changed();
}

/** When `runDriver` must be called at the latest. */
export function wakeAtMs(driver: Driver): number {
  return Math.min(
    nextDeadlineMs(driver.core),
    driver.proposals.sweepAtMs,
    driver.reads.sweepAtMs,
    operationsDeadlineMs(driver.operations),
  );
}

/** Stops the node and fails all pending requests with `reason`. */
export function stopDriver(driver: Driver, reason: RaftError): void {
  if (driver.stopped) return;
  driver.stopped = reason;
  driver.inputs.length = 0;
  failProposals(driver.proposals, reason);
  failReads(driver.reads, reason);
  failOperations(driver.operations, reason);
}

function failDriver(driver: Driver, ports: DriverPorts, error: Error): void {
  if (driver.stopped) return;
  const reason = error instanceof RaftError ? error : new RaftError(
    "storage_failed",
    `The node has stopped: ${messageOf(error)}`,
    { cause: error },
  );
  stopDriver(driver, reason);
  ports.fail(reason);
}

/** A queued disk operation. */
type DiskWrite =
  | {
    readonly kind: "append";
    /** Batches that become one write. */
    readonly batches: PersistBatch[];
    readonly queuedAtMs: number;
  }
  | { readonly kind: "compact"; readonly index: Index; readonly term: Term }
  | {
    readonly kind: "reset";
    readonly index: Index;
    readonly term: Term;
    readonly done: () => void;
  };

/** The disk write queue. Writes run one at a time, in order. */
interface Persister {
  readonly queue: DiskWrite[];
  busy: boolean;
}

/** Creates an idle persister. */
function createPersister(): Persister {
  return { queue: [], busy: false };
}

/** Queues a batch. Batches that wait for an earlier write are merged into one write. */
function enqueueBatch(
  persister: Persister,
  batch: PersistBatch,
  nowMs: number,
): void {
  const { queue, busy } = persister;
  const last = queue[queue.length - 1];
  const waits = queue.length > (busy ? 1 : 0);
  if (last?.kind === "append" && waits) last.batches.push(batch);
  else queue.push({ kind: "append", batches: [batch], queuedAtMs: nowMs });
}

/** Starts the next write, if none is under way. */
function writeNext(
  persister: Persister,
  ports: DriverPorts,
  persisted: (seq: number) => void,
): void {
  const write = persister.queue[0];
  if (persister.busy || !write) return;
  persister.busy = true;
  perform(ports, write, (error) => {
    persister.busy = false;
    if (error) {
      ports.fail(error);
      return;
    }
    persister.queue.shift();
    if (write.kind === "reset") write.done();
    if (write.kind === "append") {
      observe(ports, write);
      persisted(present(write.batches.at(-1), "the last batch").seq);
    }
    writeNext(persister, ports, persisted);
  });
}

function perform(
  ports: DriverPorts,
  write: DiskWrite,
  done: (error: Error | null) => void,
): void {
  switch (write.kind) {
    case "append":
      return ports.disk.append(mergeBatches(write.batches), done);
    case "compact":
      return ports.disk.compact(write.index, write.term, done);
    case "reset":
      return ports.disk.reset(write.index, write.term, done);
  }
}

/** Merges batches. A later entry replaces the earlier entries from its index on. */
function mergeBatches(batches: readonly PersistBatch[]): LogBatch {
  const [only] = batches;
  if (only && batches.length === 1) return only;
  let hardState: HardState | null = null;
  const entries: Entry[] = [];
  for (const batch of batches) {
    hardState = batch.hardState ?? hardState;
    const from = batch.entries[0]?.index;
    const start = entries[0]?.index;
    if (from !== undefined && start !== undefined) {
      entries.length = Math.min(entries.length, Math.max(0, from - start));
    }
    for (const entry of batch.entries) entries.push(entry);
  }
  return { hardState, entries };
}

function observe(
  ports: DriverPorts,
  write: Extract<DiskWrite, { kind: "append" }>,
): void {
  let entries = 0;
  for (const batch of write.batches) entries += batch.entries.length;
  ports.observer.persisted?.(entries, ports.nowMs() - write.queuedAtMs);
}
