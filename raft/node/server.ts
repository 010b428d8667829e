/**
 * Implements `RaftServer`: the node's lifecycle, and a promise-based interface to the driver. The methods are
 * documented in `types.ts`.
 *
 * @module
 */
import {
  type Clock,
  endOf,
  nullIf,
  pause,
  type Random,
  randomIdentity,
  Scope,
  systemClock,
  systemRandom,
} from "../../base/mod.ts";
import {
  type ConfigurationChange,
  configurationOf,
  type Core,
  type CoreInput,
  type CoreOptions,
  type Entry,
  type Index,
  memberOf,
  type NodeId,
  type Term,
} from "../core/mod.ts";
import { RaftError } from "../errors.ts";
import type { LogIdentity, RaftOperation, RaftTransport, StoredLog } from "../ports.ts";
import { Driver } from "./driver.ts";
import { DriverLoop } from "./loop.ts";
import type { AdminRequests, RequestDone, Waiter } from "./requests.ts";
import { COMMAND_HEADER_BYTES } from "./session_command.ts";
import { leadershipOf, statusOf } from "./status.ts";
import { adaptStore } from "./store_adapter.ts";
import type {
  AppliedOperation,
  CallOptions,
  ChangeOptions,
  Leadership,
  NewMember,
  ProposeOptions,
  RaftServer,
  RaftServerOptions,
  RaftStatus,
  RaftTuning,
  ReadOptions,
  StopOptions,
} from "./types.ts";
import {
  bootstrapEntry,
  check,
  checkId,
  checkMember,
  checkOperation,
  coreOptionsOf,
  DEFAULT_SNAPSHOT_DISTANCE,
} from "./validation.ts";

const DEFAULT_CALL_TIMEOUT_MS = 5000;
/** The transfer target that lets the leader choose the most up-to-date voting member. */
const BEST_SUCCESSOR = 0;
/** The size of one read while a snapshot is restored or copied. */
export const SNAPSHOT_READ_BYTES = 1 << 20;

/** The file store frees space in segments of this size, so compacting a smaller log gains nothing. */
const SNAPSHOT_MIN_LOG_BYTES = 16 << 20;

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

/** The lifecycle, in order. A failed `initialize` returns to "new", and any phase can lead to "stopped". */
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
  /** Aborting it stops the loop, the transport and disk retries. The store is closed after them, even if they fail. */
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
    check(this.#phase.kind === "new", "The node is already initialized");
    const opened = openStore(this.#options, this.#random).then((stored) => {
      this.#scope.defer(() => this.#options.store.close());
      return stored;
    });
    // Phases are compared by identity after each await, to detect a concurrent stop().
    const opening: Phase = { kind: "opening" };
    this.#phase = opening;
    // A concurrent stop() must wait until the store is open, in order to close it.
    this.#scope.spawn(() => endOf(opened));
    const stored = await opened.catch((error) => {
      if (this.#phase === opening) this.#phase = { kind: "new" };
      throw error;
    });
    check(this.#phase === opening, "The node was stopped while opening its store", "stopped");
    this.#phase = { kind: "open", stored, hasBootstrapped: false };
    return { identity: stored.identity, isEmpty: isEmpty(stored) };
  }

  async bootstrap(members: readonly NewMember[]): Promise<void> {
    const phase = this.#phase;
    check(phase.kind === "open", "Call bootstrap after initialize and before start");
    check(
      isEmpty(phase.stored),
      "The node is already bootstrapped; start it, or use an empty directory",
    );
    // Every initial member writes the same first entry, so it is committed without an election.
    const batch = {
      hardState: { term: 1, votedFor: 0, commit: 1 },
      entries: [bootstrapEntry(members, this.#options.id)],
    };
    await this.#options.store.append(batch);
    // Do not undo a stop() that came during the write. The next start finds the entry in the store.
    if (this.#phase !== phase) return;
    this.#phase = { kind: "open", stored: { ...phase.stored, ...batch }, hasBootstrapped: true };
  }

  async start(): Promise<void> {
    if (this.#phase.kind === "new") await this.initialize();
    const phase = this.#phase;
    check(phase.kind === "open", "The node was already started");
    const applied = this.#options.stateMachine.getLastAppliedIndex();
    check(
      applied === 0,
      `The state machine has already applied ${applied} entries; start with a new state machine, which the node ` +
        "rebuilds from the snapshot and the log",
    );

    const transportOption = this.#options.transport;
    const transport = typeof transportOption === "function" ? transportOption(phase.stored.identity) : transportOption;
    const { driver, loop } = this.#createDriver(phase.stored, transport);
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

  /** Creates the driver and its loop. The callbacks that refer to either run only after both exist. */
  #createDriver(stored: StoredLog, transport: RaftTransport): { driver: Driver; loop: DriverLoop } {
    const { stateMachine, cluster, observer = {} } = this.#options;
    const policy = {
      distanceEntries: cluster.snapshotDistance ?? DEFAULT_SNAPSHOT_DISTANCE,
      minLogBytes: SNAPSHOT_MIN_LOG_BYTES,
      readBytes: SNAPSHOT_READ_BYTES,
    };
    const driver: Driver = new Driver(stored, this.#coreOptions, policy, {
      disk: adaptStore(this.#options.store, {
        guard: (run) => driver.guard(run),
        sleep: (ms) => pause(this.#clock, ms, this.#scope.signal),
        isStopped: () => this.#phase.kind === "stopped",
        onDiskFull: (isFull) => this.#options.onDiskFull?.(isFull),
      }),
      machine: stateMachine,
      random: this.#random,
      observer,
      nowMs: () => this.#clock.nowMs(),
      send: (message) => transport.send(message),
      // Two turns of the event loop: the first hands the bytes to the connections, which write them before the second.
      afterSending: (run) => setImmediate(() => setImmediate(run)),
      probe: (peer) => transport.probe(peer),
      setPeers: (peers, configuration) => transport.setPeers(peers, configuration),
      wake: () => loop.wake(),
      fail: () => this.#shutDown(driver.stopped),
      changed: () => {
        for (const listener of this.#listeners) listener();
      },
    });

    const loop = new DriverLoop(this.#clock, driver);
    return { driver, loop };
  }

  async stop(
    { transferLeadership = true, timeoutMs = this.#coreOptions.electionTimeoutMs }: StopOptions = {},
  ): Promise<void> {
    const isLeader = this.#phase.kind === "running" && this.#phase.driver.core.role === "leader";
    if (transferLeadership && isLeader) {
      // Stop even if the transfer fails: the others then hold a normal election.
      await this.transferLeadership(BEST_SUCCESSOR, { timeoutMs }).catch(nullIf(RaftError));
    }
    this.#shutDown(null);
    await this.stopped;
    // The scope is closed by now, but `stopped` never rejects. This call throws any error from closing it.
    await this.#scope.close();
  }

  /** Begins the shutdown. Only the first call counts. A failure of the shutdown itself is thrown by `stop()`. */
  #shutDown(error: RaftError | null): void {
    if (this.#phase.kind === "stopped") return;
    const reason = error ??
      new RaftError("stopped", "The node was stopped; create a new server on its store, or use another member");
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
      const { proposals, core } = this.#runningDriver();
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
      const { reads } = this.#runningDriver();
      // The query runs in the driver's turn, so that no restore can begin before it.
      const onReady: RequestDone = (error) => error ? reject(error) : resolve(Promise.try(query));
      if (consistency === "stale") onReady(null);
      else reads.add(timeoutMs, onReady);
    });
  }

  async addMember(
    { id, incarnation, address, key, role = "voter" }: NewMember,
    options?: ChangeOptions,
  ): Promise<void> {
    checkMember({ id, incarnation }, "membership");
    // Every member joins as a learner, and gets its vote only once it has caught up.
    const promoteTo = role === "learner" ? null : role;
    const change = { kind: "add", id, incarnation, address, promoteTo } as const;
    await this.#change(key === undefined ? change : { ...change, key }, options);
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
    const { leader, commit } = this.#runningDriver().core;
    // A new leader changes no members until it has committed an entry of its term. A read waits for just that.
    if (leader !== null && commit < leader.termStartIndex) await this.read(() => {}, options);
    return await this.#submitRequest(
      options,
      (requests, waiter) => ({
        kind: "change",
        requestId: requests.addChange(waiter),
        change,
        expectedIndex,
        force,
      }),
    );
  }

  async transferLeadership(target: NodeId = BEST_SUCCESSOR, options: CallOptions = {}): Promise<void> {
    const { core } = this.#runningDriver();
    if (core.role === "leader" && target === core.id) return;
    await this.#submitRequest(options, (requests, waiter) => {
      requests.addTransfer(waiter);
      return { kind: "transfer", target };
    });
  }

  /** Waits for a change or a transfer. `add` registers it, and returns the input for the core. */
  #submitRequest(
    { timeoutMs = DEFAULT_CALL_TIMEOUT_MS }: CallOptions,
    add: (requests: AdminRequests, waiter: Waiter) => CoreInput,
  ): Promise<void> {
    return new Promise((resolve, reject) => {
      const driver = this.#runningDriver();
      check(!driver.requests.isFull, "Too many membership or leadership changes are in progress; try again", "busy");
      driver.enqueue(add(driver.requests, {
        deadlineMs: this.#clock.nowMs() + timeoutMs,
        done: (error) => error ? reject(withLeaderHint(driver.core, error)) : resolve(),
      }));
    });
  }

  forceElection(): void {
    this.#runningDriver().enqueue({ kind: "campaign" });
  }

  takeSnapshot(): void {
    const driver = this.#runningDriver();
    driver.guard(() => driver.snapshots.take());
  }

  tune(tuning: RaftTuning): void {
    const driver = this.#runningDriver();
    const { policy } = driver.snapshots;
    const current = this.#coreOptions;
    const {
      heartbeatIntervalMs = current.heartbeatIntervalMs,
      electionTimeoutMs = current.electionTimeoutMs,
      snapshotDistance = policy.distanceEntries,
      maxAppendEntries = current.maxAppendEntries,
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
    const { log, commit } = this.#runningDriver().core;
    // Convert log indexes to array positions, leaving out compacted and uncommitted entries.
    const start = Math.max(from - log.baseIndex - 1, 0);
    const end = Math.min(start + limit, commit - log.baseIndex);
    return log.entries.slice(start, Math.max(start, end));
  }

  status(): RaftStatus {
    return statusOf(this.#lastDriver());
  }

  term(): Term {
    return this.#lastDriver().core.term;
  }

  leadership(): Leadership {
    return leadershipOf(this.#lastDriver().core);
  }

  /** Bound, because callers pass it on as a subscribe function. */
  readonly onChange = (listener: () => void): () => void => {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  };

  /** Returns the driver, or throws if the node is not running. */
  #runningDriver(): Driver {
    const phase = this.#phase;
    if (phase.kind === "stopped") throw phase.reason;
    check(phase.kind === "running", "The node is not running; call start first");
    return phase.driver;
  }

  /**
   * Returns the driver even after a stop. A disk failure can stop a node at any time, and its status must stay
   * readable.
   */
  #lastDriver(): Driver {
    if (this.#phase.kind === "stopped" && this.#phase.driver) return this.#phase.driver;
    return this.#runningDriver();
  }
}

/** Opens a node's store. The random incarnation, which identifies the data directory, is used only if it is new. */
export function openStore(
  { id, cluster, store }: Omit<RaftServerOptions, "transport">,
  random: Random,
): Promise<StoredLog> {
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
