import {
  type Clock,
  endOf,
  invariant,
  messageOf,
  MIN_HEARTBEATS,
  nullIf,
  pause,
  pollUntil,
  type Random,
  randomIdentity,
  Scope,
  systemClock,
  systemRandom,
  type Timer,
} from "../../base/mod.ts";
import {
  type Configuration,
  type ConfigurationChange,
  configurationOf,
  type Core,
  type CoreInput,
  type CoreOptions,
  decodeConfiguration,
  DEFAULT_CORE_OPTIONS,
  describeConfiguration,
  encodeConfiguration,
  type Entry,
  type Index,
  isRecentlyActive,
  lastIndex,
  lastTerm,
  latestConfiguration,
  type Member,
  memberOf,
  type NodeId,
  type SnapshotMeta,
  type Term,
} from "../core/mod.ts";
import { DiskFullError, RaftError, type RaftErrorCode } from "../errors.ts";
import { createMemoryLogStore } from "../log/mod.ts";
import {
  type LogIdentity,
  RAFT_OPERATION_KINDS,
  type RaftLogStore,
  type RaftOperation,
  type SnapshotWriter,
  type StoredLog,
} from "../ports.ts";
import { createMemoryNetwork } from "../transport/mod.ts";
import { Driver } from "./driver.ts";
import type { Operations, RequestDone, Waiter } from "./requests.ts";
import { COMMAND_HEADER_BYTES } from "./sessions.ts";
import type {
  AppliedOperation,
  CallOptions,
  ChangeOptions,
  DiskCallback,
  DiskSnapshotWriter,
  DriverDisk,
  Leadership,
  MemberStatus,
  NewMember,
  ProposeOptions,
  RaftClusterConfig,
  RaftServer,
  RaftServerOptions,
  RaftStatus,
  RaftTuning,
  ReadOptions,
  StopOptions,
} from "./types.ts";

const DEFAULT_CALL_TIMEOUT_MS = 5000;
const MAX_ID = 1000;
/** The trailing entries kept for lagging followers, as a multiple of the snapshot distance. */
const TRAILING_RATIO = 1;
/** The most trailing entries kept while a member receives a snapshot, as a multiple of the snapshot distance. */
const MAX_TRAILING_RATIO = 10;
/** Two entries of this size and all other uncommitted entries must fit into one write of any store. */
const MAX_ENTRY_SIZE_BYTES = 32 << 20;
const DEFAULT_SNAPSHOT_DISTANCE = 10_000;

/** The size of one read while a snapshot is restored or copied. */
const SNAPSHOT_READ_BYTES = 1 << 20;

/** More than a cluster adds while some of its members are cut off. */
const LEAP = { entries: 10_000_000_000, terms: 1_000_000 };
const SNAPSHOT_WAIT = { timeoutMs: 300_000, everyMs: 10 };

/** The file store frees space in segments of this size, so compacting a smaller log gains nothing. */
const SNAPSHOT_MIN_LOG_BYTES = 16 << 20;

/**
 * This many turns per `WINDOW_MS` run immediately, so that a single caller has no delay. Under load a turn waits until
 * all pending I/O is read; its inputs then share one write and one message per member.
 */
const QUIET_TURNS = 6;
const WINDOW_MS = 1;
/** The delay before a write is retried on a full disk. */
const DISK_FULL_RETRY_MS = 200;

/**
 * The pause between two pieces of a snapshot. All members take snapshots at about the same time, and encoding a piece
 * takes most of a millisecond of CPU. Without a pause, puts would wait for all pieces.
 */
const SNAPSHOT_PIECE_PAUSE_MS = 3;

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
 * import { createMemoryLogStore, createMemoryNetwork, createRaftServer } from "../mod.ts";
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
  return new Server(options);
}

type Phase =
  | { readonly kind: "new" }
  | { readonly kind: "opening" }
  | { readonly kind: "open"; readonly stored: StoredLog; readonly hasBootstrapped: boolean }
  | { readonly kind: "running"; readonly driver: Driver }
  | { readonly kind: "stopped"; readonly reason: RaftError; readonly driver: Driver | null };

/** A driver connected to a store, a transport and a clock, with promises in place of its callbacks. */
class Server implements RaftServer {
  readonly #options: RaftServerOptions;
  readonly #clock: Clock;
  readonly #random: Random;
  readonly #listeners = new Set<() => void>();
  /** Its abort ends the loop, the transport and the disk's retries. The store is closed after them, whatever fails. */
  readonly #scope = new Scope();
  readonly #ended = Promise.withResolvers<RaftError | null>();
  readonly stopped = this.#ended.promise;
  /** Newer than `core.options`, because the core applies a change only in its next turn. */
  #coreOptions: CoreOptions;
  #phase: Phase = { kind: "new" };

  constructor(options: RaftServerOptions) {
    checkId(options.id, "bad_call");
    this.#options = options;
    this.#coreOptions = coreOptionsOf(options.cluster);
    this.#clock = options.clock ?? systemClock();
    this.#random = options.random ?? systemRandom();
    this.#scope.defer(() => this.#listeners.clear());
  }

  async initialize(): Promise<{ identity: LogIdentity; isEmpty: boolean }> {
    check(this.#phase.kind === "new", "The node was initialized before");
    const opened = openStore(this.#options, this.#random).then((stored) => {
      this.#scope.defer(() => this.#options.store.close());
      return stored;
    });
    const opening = this.#phase = { kind: "opening" };
    this.#scope.spawn(() => endOf(opened));
    const stored = await opened.catch((error) => {
      if (this.#phase === opening) this.#phase = { kind: "new" };
      throw error;
    });
    check(this.#phase === opening, "The node was stopped while it opened its store", "stopped");
    this.#phase = { kind: "open", stored, hasBootstrapped: false };
    return { identity: stored.identity, isEmpty: isEmpty(stored) };
  }

  async bootstrap(members: readonly NewMember[]): Promise<void> {
    const phase = this.#phase;
    check(phase.kind === "open", "Call bootstrap after initialize and before start");
    check(
      isEmpty(phase.stored),
      "The node's store holds a cluster already; start the node, or give it an empty directory",
    );
    const batch = {
      hardState: { term: 1, votedFor: 0, commit: 1 },
      entries: [bootstrapEntry(members, this.#options.id)],
    };
    await this.#options.store.append(batch);
    if (this.#phase !== phase) return;
    this.#phase = { kind: "open", stored: { ...phase.stored, ...batch }, hasBootstrapped: true };
  }

  async start(): Promise<void> {
    if (this.#phase.kind === "new") await this.initialize();
    const phase = this.#phase;
    check(phase.kind === "open", "The node was started before");
    const { stateMachine: machine, cluster, observer = {}, transport: given } = this.#options;
    const applied = machine.getLastAppliedIndex();
    check(
      applied === 0,
      `The state machine has applied ${applied} entries before; start with a new state machine; the node rebuilds it from snapshot and log`,
    );
    const transport = typeof given === "function" ? given(phase.stored.identity) : given;
    const policy = {
      distanceEntries: cluster.snapshotDistance ?? DEFAULT_SNAPSHOT_DISTANCE,
      minLogBytes: SNAPSHOT_MIN_LOG_BYTES,
      readBytes: SNAPSHOT_READ_BYTES,
    };
    const driver: Driver = new Driver(phase.stored, this.#coreOptions, policy, {
      disk: this.#disk((run) => driver.guard(run)),
      machine,
      random: this.#random,
      observer,
      nowMs: () => this.#clock.nowMs(),
      send: (message) => transport.send(message),
      // Two turns of the event loop: the first hands the bytes to the connections, which write them before the second.
      afterSending: (run) => setImmediate(() => setImmediate(run)),
      probe: (peer) => transport.probe(peer),
      setPeers: (peers, at) => transport.setPeers(peers, at),
      wake: () => loop.wake(),
      fail: () => this.#end(driver.stopped),
      changed: () => {
        for (const listener of this.#listeners) listener();
      },
    });
    const loop = new Loop(this.#clock, driver);
    this.#phase = { kind: "running", driver };
    this.#scope.onAbort(() => loop.stop());
    this.#scope.onAbort(() => transport.stop());
    await transport.start({
      message: (message) => driver.enqueue({ kind: "message", message }),
      gone: (peer) => driver.enqueue({ kind: "peer_gone", peer }),
      present: (peer) => driver.enqueue({ kind: "peer_present", peer }),
    });
    if (phase.hasBootstrapped) driver.enqueue({ kind: "bootstrapped" });
    loop.wake();
  }

  async stop(
    { transferLeadership = true, timeoutMs = this.#coreOptions.electionTimeoutMs }: StopOptions = {},
  ): Promise<void> {
    if (transferLeadership && this.#phase.kind === "running" && this.#phase.driver.core.role === "leader") {
      // Stop even if the transfer fails.
      await this.transferLeadership(0, { timeoutMs }).catch(nullIf(RaftError));
    }
    this.#end(null);
    await this.stopped;
    await this.#scope.close();
  }

  /** Only the first call's error is kept. A failure of the shutdown itself goes to the callers of `stop()`. */
  #end(error: RaftError | null): void {
    if (this.#phase.kind === "stopped") return;
    const reason = error ??
      new RaftError("stopped", "The node was stopped; create a new server on its store, or ask another member");
    const driver = this.#phase.kind === "running" ? this.#phase.driver : null;
    this.#phase = { kind: "stopped", reason, driver };
    driver?.stop(reason);
    const closing = this.#scope.close();
    this.#ended.resolve(endOf(closing).then(() => error));
  }

  proposeOperation(
    operation: RaftOperation,
    { timeoutMs = DEFAULT_CALL_TIMEOUT_MS, forward = true, isWanted }: ProposeOptions = {},
  ): Promise<AppliedOperation> {
    return new Promise((resolve, reject) => {
      const { proposals, core } = this.#running();
      checkOperation(operation, this.#coreOptions.maxEntryBytes - COMMAND_HEADER_BYTES);
      if (!forward && core.role !== "leader") {
        throw withLeaderHint(
          core,
          new RaftError("not_leader", "This node is not the leader; send the operation to the leader"),
        );
      }
      proposals.add(
        operation,
        timeoutMs,
        (outcome) => outcome instanceof RaftError ? reject(outcome) : resolve(outcome),
        isWanted,
      );
    });
  }

  read<T>(query: () => T, { timeoutMs = DEFAULT_CALL_TIMEOUT_MS, consistency }: ReadOptions = {}): Promise<T> {
    return new Promise((resolve, reject) => {
      const { reads } = this.#running();
      // The query runs in the driver's turn, so that no restore can begin before it.
      const answer: RequestDone = (error) => error ? reject(error) : resolve(Promise.try(query));
      if (consistency === "stale") answer(null);
      else reads.add(timeoutMs, answer);
    });
  }

  async addMember(
    { id, incarnation, address, key, role = "voter" }: NewMember,
    options?: ChangeOptions,
  ): Promise<void> {
    checkMember({ id, incarnation }, "membership");
    const promoteTo = role === "learner" ? null : role;
    await this.#change({ kind: "add", id, incarnation, address, promoteTo, ...key !== undefined && { key } }, options);
  }

  removeMember(id: NodeId, options?: ChangeOptions): Promise<void> {
    return this.#change({ kind: "remove", id }, options);
  }

  promoteMember(id: NodeId, role: "voter" | "witness" = "voter", options?: ChangeOptions): Promise<void> {
    return this.#change({ kind: "promote", id, role }, options);
  }

  demoteMember(id: NodeId, options?: ChangeOptions): Promise<void> {
    return this.#change({ kind: "demote", id }, options);
  }

  moveMember(id: NodeId, address: string, options?: ChangeOptions): Promise<void> {
    return this.#change({ kind: "move", id, address }, options);
  }

  rekeyMember(id: NodeId, key: string, options?: ChangeOptions): Promise<void> {
    return this.#change({ kind: "rekey", id, key }, options);
  }

  async #change(change: ConfigurationChange, options: ChangeOptions = {}): Promise<void> {
    const { expectedIndex = null, force = false } = options;
    const { leader, commit } = this.#running().core;
    // A new leader changes no members until it has committed an entry of its term. A read waits for just that.
    if (leader !== null && commit < leader.termStartIndex) await this.read(() => {}, options);
    return await this.#operate(
      options,
      (operations, waiter) => ({
        kind: "change",
        requestId: operations.addChange(waiter),
        change,
        expectedIndex,
        force,
      }),
    );
  }

  async transferLeadership(target: NodeId = 0, options: CallOptions = {}): Promise<void> {
    const { core } = this.#running();
    if (core.role === "leader" && target === core.id) return;
    await this.#operate(options, (operations, waiter) => {
      operations.addTransfer(waiter);
      return { kind: "transfer", target };
    });
  }

  /** Waits for a change or a transfer. `add` registers it, and returns the input for the core. */
  #operate(
    { timeoutMs = DEFAULT_CALL_TIMEOUT_MS }: CallOptions,
    add: (operations: Operations, waiter: Waiter) => CoreInput,
  ): Promise<void> {
    return new Promise((resolve, reject) => {
      const driver = this.#running();
      check(!driver.operations.isFull, "Too many changes of members or leadership are under way; try again", "busy");
      driver.enqueue(add(driver.operations, {
        deadlineMs: this.#clock.nowMs() + timeoutMs,
        done: (error) => error ? reject(withLeaderHint(driver.core, error)) : resolve(),
      }));
    });
  }

  forceElection(): void {
    this.#running().enqueue({ kind: "campaign" });
  }

  takeSnapshot(): void {
    const driver = this.#running();
    driver.guard(() => driver.snapshots.take());
  }

  tune(tuning: RaftTuning): void {
    const driver = this.#running();
    const { policy } = driver.snapshots;
    const now = this.#coreOptions;
    const {
      heartbeatIntervalMs = now.heartbeatIntervalMs,
      electionTimeoutMs = now.electionTimeoutMs,
      snapshotDistance = policy.distanceEntries,
      maxAppendEntries = now.maxAppendEntries,
    } = tuning;
    check(
      Number.isSafeInteger(maxAppendEntries) && maxAppendEntries > 0,
      `maxAppendEntries ${maxAppendEntries} must be 1 or more`,
    );
    const cluster = { ...this.#options.cluster, heartbeatIntervalMs, electionTimeoutMs, snapshotDistance };
    this.#coreOptions = { ...coreOptionsOf(cluster), maxAppendEntries };
    policy.distanceEntries = snapshotDistance;
    driver.enqueue({ kind: "retune", options: this.#coreOptions });
  }

  readLog(from: Index, limit: number): readonly Entry[] {
    const { log, commit } = this.#running().core;
    const start = Math.max(from - log.baseIndex - 1, 0);
    const end = Math.min(start + limit, commit - log.baseIndex);
    return log.entries.slice(start, Math.max(start, end));
  }

  status(): RaftStatus {
    const { core, applier, proposals, reads, queuedWrites } = this.#observed();
    const { id, incarnation, role, term, leaderId, log } = core;
    const configuration = configurationOf(core);
    const leader = leaderId === 0 ? "no leader" : `leader ${leaderId}`;
    return {
      id,
      incarnation,
      ...this.leadership(),
      commitIndex: core.commit,
      appliedIndex: applier.applied,
      lastIndex: lastIndex(log),
      lastTerm: lastTerm(log),
      durableIndex: log.stableIndex,
      firstIndex: log.baseIndex + 1,
      snapshotIndex: core.snapshot?.index ?? 0,
      logSizeBytes: log.sizeBytes,
      configuration,
      members: configuration.members.map((member) => memberStatus(core, member)),
      queuedWrites,
      pendingProposals: proposals.size,
      pendingReads: reads.size,
      summary: `${role} in term ${term}, ${leader}, members ${describeConfiguration(configuration)}`,
    };
  }

  term(): Term {
    return this.#observed().core.term;
  }

  leadership(): Leadership {
    const { role, term, leaderId, removedAt, configurations } = this.#observed().core;
    return { role, term, leaderId, removedAt, configurationIndex: latestConfiguration(configurations).index };
  }

  /** Bound, because callers pass it on as a subscribe function. */
  readonly onChange = (listener: () => void): () => void => {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  };

  #running(): Driver {
    const phase = this.#phase;
    if (phase.kind === "stopped") throw phase.reason;
    check(phase.kind === "running", "The node does not run yet; call start first");
    return phase.driver;
  }

  /** A failing disk stops a node at any moment, so its last state stays readable. */
  #observed(): Driver {
    return this.#phase.kind === "stopped" && this.#phase.driver || this.#running();
  }

  /** Adapts the store's promises to the driver's callbacks, which run through `guard`. */
  #disk(guard: Driver["guard"]): DriverDisk {
    const { store } = this.#options;
    const answer = <T>(promise: Promise<T>, done: (result: T | Error) => void): void =>
      void promise.catch((error) => error instanceof Error ? error : new Error(messageOf(error))).then((result) =>
        guard(() => done(result))
      );
    const finish = (promise: Promise<void>, done: DiskCallback): void =>
      answer(promise, (result) => done(result ?? null));
    const adapt = (writer: SnapshotWriter): DiskSnapshotWriter => ({
      write: (data, done) => finish(writer.write(data).then(() => this.#pause(SNAPSHOT_PIECE_PAUSE_MS)), done),
      commit: (done) => answer(writer.commit(), done),
      abort: () => finish(writer.abort(), () => {}),
    });
    return {
      append: (batch, done) => finish(this.#retryWhileFull(() => store.append(batch)), done),
      compact: (index, term, done) => finish(store.compact(index, term), done),
      reset: (index, term, done) => finish(this.#retryWhileFull(() => store.reset(index, term)), done),
      beginSnapshot: (meta, done) => answer(store.beginSnapshot(meta).then(adapt), done),
      readSnapshot: (index, offset, maxBytes, done) => answer(store.readSnapshot(index, offset, maxBytes), done),
    };
  }

  /** A full disk is not fatal: the store is unchanged, so the write is retried. A leader steps down meanwhile. */
  async #retryWhileFull(write: () => Promise<void>): Promise<void> {
    for (let wasFull = false;; wasFull = true) {
      try {
        await write();
        if (wasFull) this.#options.onDiskFull?.(false);
        return;
      } catch (error) {
        if (!(error instanceof DiskFullError) || this.#phase.kind === "stopped") throw error;
      }
      if (!wasFull) this.#options.onDiskFull?.(true);
      await this.#pause(DISK_FULL_RETRY_MS);
    }
  }

  #pause(ms: number): Promise<void> {
    return pause(this.#clock, ms, this.#scope.signal);
  }
}

/** Runs a driver's turns on request and at its deadlines. */
class Loop {
  #isScheduled = false;
  #immediate: ReturnType<typeof setImmediate> | undefined;
  #timer: Timer | undefined;
  #timerAtMs = Infinity;
  #windowStartMs = -Infinity;
  #turnsInWindow = 0;

  constructor(private readonly clock: Clock, private readonly driver: Driver) {}

  wake(): void {
    if (this.#isScheduled || this.driver.stopped) return;
    this.#isScheduled = true;
    const nowMs = this.clock.nowMs();
    if (nowMs - this.#windowStartMs >= WINDOW_MS) {
      this.#windowStartMs = nowMs;
      this.#turnsInWindow = 0;
    }
    if (++this.#turnsInWindow <= QUIET_TURNS) return queueMicrotask(this.#turn);
    // setImmediate, because even a timer of 0 ms takes a millisecond or two.
    this.#immediate = setImmediate(this.#turn);
  }

  stop(): void {
    this.#timer?.cancel();
    clearImmediate(this.#immediate);
  }

  readonly #turn = (): void => {
    this.#isScheduled = false;
    this.driver.run();
    this.#arm();
  };

  #arm(): void {
    const atMs = this.driver.wakeAtMs;
    if (this.driver.stopped || atMs >= this.#timerAtMs) return;
    this.#timer?.cancel();
    this.#timerAtMs = atMs;
    // Rounded up: a timer that is early would find nothing due.
    this.#timer = this.clock.after(Math.max(0, Math.ceil(atMs - this.clock.nowMs())), () => {
      this.#timerAtMs = Infinity;
      // The deadline may have moved since the timer was set; under load it usually has.
      if (this.driver.wakeAtMs > this.clock.nowMs()) this.#arm();
      else this.#turn();
    });
  }
}

function openStore({ id, cluster, store }: Omit<RaftServerOptions, "transport">, random: Random): Promise<StoredLog> {
  return store.open({ clusterId: cluster.clusterId, nodeId: id, incarnation: randomIdentity(random) });
}

function isEmpty({ snapshot, entries, hardState }: StoredLog): boolean {
  return snapshot === null && entries.length === 0 && hardState.term === 0;
}

/** Adds the leader's id and address, if known, to a `not_leader` error. */
function withLeaderHint(core: Core, error: RaftError): RaftError {
  if (error.code !== "not_leader" || core.leaderId === 0) return error;
  const address = memberOf(configurationOf(core), core.leaderId)?.address ?? "";
  return new RaftError(error.code, error.message, { leader: { id: core.leaderId, address }, cause: error });
}

function memberStatus(core: Core, { id, incarnation, address, role }: Member): MemberStatus {
  const known = { id, incarnation, address, role, gone: core.gone.has(id) };
  if (core.leader && id === core.id) {
    return { ...known, matchIndex: core.log.stableIndex, lastContactMs: 0, active: true };
  }
  const progress = core.leader?.progress.get(id);
  if (!progress) return { ...known, matchIndex: null, lastContactMs: null, active: null };
  return {
    ...known,
    matchIndex: progress.match,
    lastContactMs: core.nowMs - progress.lastContactMs,
    active: isRecentlyActive(core, progress),
  };
}

/** Throws a {@linkcode RaftError} for a caller's mistake. */
function check(condition: boolean, message: string, code: RaftErrorCode = "bad_call"): asserts condition {
  if (!condition) throw new RaftError(code, message);
}

function checkId(id: NodeId, code: RaftErrorCode): void {
  check(
    Number.isInteger(id) && id >= 1 && id <= MAX_ID,
    `Member id ${id} is not a whole number from 1 to ${MAX_ID}`,
    code,
  );
}

function checkMember({ id, incarnation }: Pick<NewMember, "id" | "incarnation">, code: RaftErrorCode): void {
  checkId(id, code);
  check(
    Number.isSafeInteger(incarnation) && incarnation > 0,
    `Incarnation ${incarnation} of member ${id} is invalid; use the one that its initialize() returns`,
    code,
  );
}

/** Checked before forwarding, because the transport may be unable to carry an oversized operation to the leader. */
function checkOperation({ kind, data }: RaftOperation, maxBytes: number): void {
  if (!RAFT_OPERATION_KINDS.includes(kind)) {
    throw new RaftError(
      "bad_call",
      `Operation kind "${kind}" is unknown; choose one of ${RAFT_OPERATION_KINDS.join(", ")}`,
    );
  }
  if (data.length > maxBytes) {
    throw new RaftError(
      "too_large",
      `An operation of ${data.length} bytes exceeds the limit of ${maxBytes}; split it, or raise the quota`,
    );
  }
}

/** All initial members write the same first entry, so it needs no election. */
function bootstrapEntry(initialMembers: readonly NewMember[], own: NodeId): Entry {
  const ids = new Set<NodeId>();
  const members = initialMembers.map(({ id, incarnation, role = "voter", address, key }): Member => {
    checkMember({ id, incarnation }, "bad_call");
    check(!ids.has(id), `Member id ${id} is given twice; ids are unique`);
    ids.add(id);
    return { id, incarnation, role, promoteTo: null, address, ...key !== undefined && { key } };
  }).sort((a, b) => a.id - b.id);
  check(ids.has(own), `Node ${own} is not among the initial members; add it`);
  check(members.some(({ role }) => role !== "learner"), "No initial member votes; make one a voter");
  return { index: 1, term: 1, kind: "configuration", data: encodeConfiguration({ members }) };
}

/** Validates a cluster's settings. */
function coreOptionsOf({
  clusterId,
  heartbeatIntervalMs = DEFAULT_CORE_OPTIONS.heartbeatIntervalMs,
  electionTimeoutMs = DEFAULT_CORE_OPTIONS.electionTimeoutMs,
  maxEntrySizeBytes = DEFAULT_CORE_OPTIONS.maxEntryBytes,
  snapshotDistance = DEFAULT_SNAPSHOT_DISTANCE,
}: RaftClusterConfig): CoreOptions {
  check(heartbeatIntervalMs > 0, `heartbeatIntervalMs ${heartbeatIntervalMs} must be above 0`);
  check(
    heartbeatIntervalMs * MIN_HEARTBEATS <= electionTimeoutMs,
    `electionTimeoutMs ${electionTimeoutMs} must be at least ${MIN_HEARTBEATS} times heartbeatIntervalMs ${heartbeatIntervalMs}`,
  );
  check(
    maxEntrySizeBytes >= 1 && maxEntrySizeBytes <= MAX_ENTRY_SIZE_BYTES,
    `maxEntrySizeBytes ${maxEntrySizeBytes} must be from 1 to ${MAX_ENTRY_SIZE_BYTES}`,
  );
  check(
    Number.isInteger(snapshotDistance) && snapshotDistance >= 0,
    `snapshotDistance ${snapshotDistance} must be a whole number, 0 for none`,
  );
  check(clusterId !== "", "The cluster's id is empty; name it");
  return {
    ...DEFAULT_CORE_OPTIONS,
    heartbeatIntervalMs,
    electionTimeoutMs,
    maxEntryBytes: maxEntrySizeBytes + COMMAND_HEADER_BYTES,
    maxUncommittedBytes: Math.max(DEFAULT_CORE_OPTIONS.maxUncommittedBytes, 2 * maxEntrySizeBytes),
    diskStallTimeoutMs: 2 * electionTimeoutMs,
    snapshotRetryMs: electionTimeoutMs,
    trailingEntries: snapshotDistance * TRAILING_RATIO,
    maxTrailingEntries: snapshotDistance * MAX_TRAILING_RATIO,
  };
}

/** An in-memory single-member cluster, built from the log of a member whose cluster lost its quorum. */
export interface SingleMemberCluster {
  /** The configuration of the old cluster. */
  readonly former: Configuration;
  /** Where the member's log ended in the old cluster. */
  readonly formerEnd: Pick<RaftStatus, "lastTerm" | "lastIndex">;
  /** The member. It is the leader, and commits to memory only. */
  readonly raft: RaftServer;
  /**
   * Stops the in-memory cluster and writes its new entries to the member's store atomically. From then on the member
   * belongs to the new cluster.
   *
   * @param followers Former members that stay. They get a snapshot in place of their logs, and vote once they have it.
   */
  keep(followers?: readonly NodeId[]): Promise<void>;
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
  const stored = await openStore(options, systemRandom());
  try {
    const former = newestConfiguration(stored);
    const draft = createMemoryLogStore();
    await copyLog(store, stored, draft);
    const first = soleMemberEntry(stored, former, id);
    await draft.append({ hardState: { term: first.term, votedFor: id, commit: first.index }, entries: [first] });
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
      formerEnd: { lastIndex: first.index - 1, lastTerm: (stored.entries.at(-1) ?? stored.snapshot)?.term ?? 0 },
      raft,
      keep: async (followers) => {
        if (followers) {
          const staying = former.members.filter((one) => one.id !== id && followers.includes(one.id));
          return await keepAsSnapshot(raft, draft, store, stored, staying);
        }
        await raft.stop({ transferLeadership: false });
        const { hardState, entries } = await draft.open(stored.identity);
        const made = entries.filter(({ index }) => index >= first.index);
        await store.append({ hardState, entries: made });
      },
      close: async () => {
        await raft.stop({ transferLeadership: false });
        await store.close();
      },
    };
  } catch (error) {
    await store.close();
    throw error;
  }
}

/**
 * Stores the draft as a snapshot far beyond every index and term of the old cluster, which may have gone on unseen. So
 * no follower takes an old entry for a new one, and every former member finds the new configuration newer than its own.
 */
async function keepAsSnapshot(
  raft: RaftServer,
  draft: RaftLogStore,
  store: RaftLogStore,
  { identity, hardState }: StoredLog,
  followers: readonly Member[],
): Promise<void> {
  const { appliedIndex } = raft.status();
  raft.takeSnapshot();
  const isTaken = (): Promise<true | null> => Promise.resolve(raft.status().snapshotIndex >= appliedIndex || null);
  await pollUntil(isTaken, { clock: systemClock(), ...SNAPSHOT_WAIT });
  await raft.stop({ transferLeadership: false });
  const { snapshot } = await draft.open(identity);
  check(snapshot !== null && snapshot.index >= appliedIndex, "The snapshot took too long; try again");
  const [index, term] = [snapshot.index + LEAP.entries, snapshot.term + LEAP.terms];
  const learners = followers.map((one): Member => ({
    ...one,
    role: "learner",
    promoteTo: one.role === "witness" ? "witness" : "voter",
  }));
  const members = [...snapshot.configuration.members, ...learners].sort((a, b) => a.id - b.id);
  // A higher term alone changes nothing. The snapshot's commit is the one step that does.
  await store.append({ hardState: { ...hardState, term, votedFor: 0 }, entries: [] });
  const writer = await store.beginSnapshot({ index, term, configuration: { members }, configurationIndex: index });
  await copySnapshot(draft, snapshot, writer);
  await store.reset(index, term);
}

async function copySnapshot(from: RaftLogStore, { index, sizeBytes }: SnapshotMeta, to: SnapshotWriter): Promise<void> {
  for (let at = 0; at < sizeBytes;) {
    const piece = await from.readSnapshot(index, at, SNAPSHOT_READ_BYTES);
    invariant(piece.length > 0, "a snapshot is as long as its metadata says");
    await to.write(piece);
    at += piece.length;
  }
  await to.commit();
}

function newestConfiguration({ entries, snapshot }: StoredLog): Configuration {
  const newest = entries.findLast(({ kind }) => kind === "configuration");
  const configuration = newest === undefined ? snapshot?.configuration : decodeConfiguration(newest.data);
  check(configuration !== undefined, "The node belongs to no group yet");
  return configuration;
}

async function copyLog(
  store: RaftLogStore,
  { identity, snapshot, baseIndex, entries }: StoredLog,
  draft: RaftLogStore,
): Promise<void> {
  await draft.open(identity);
  if (snapshot !== null) {
    const { index, term } = snapshot;
    await copySnapshot(store, snapshot, await draft.beginSnapshot(snapshot));
    await draft.reset(index, term);
  }
  const from = snapshot?.index ?? baseIndex;
  const left = entries.filter(({ index }) => index > from);
  await draft.append({ hardState: null, entries: left });
}

/** The configuration entry that leaves only this member, in a term above all that it has seen. */
function soleMemberEntry(
  { identity, hardState, snapshot, entries }: StoredLog,
  former: Configuration,
  id: number,
): Entry {
  const own = former.members.find((member) => member.id === id && member.incarnation === identity.incarnation);
  check(own !== undefined, `Node ${id} was removed from its group`, "membership");
  const members = [{ ...own, role: "voter", promoteTo: null } as const];
  return {
    index: Math.max(entries.at(-1)?.index ?? 0, snapshot?.index ?? 0) + 1,
    term: hardState.term + 1,
    kind: "configuration",
    data: encodeConfiguration({ ...former, members }),
  };
}
