import {
  type Clock,
  invariant,
  messageOf,
  pause,
  type Random,
  randomIdentity,
  systemClock,
  systemRandom,
  type Timer,
} from "../../base/mod.ts";
import {
  type CoreOptions,
  encodeConfiguration,
  type Entry,
  latestConfiguration,
  type Member,
  memberOf,
  type NodeId,
} from "../core/mod.ts";
import { DiskFullError, RaftError } from "../errors.ts";
import type {
  LogIdentity,
  RaftLogStore,
  RaftTransport,
  SnapshotWriter,
  StoredLog,
} from "../ports.ts";
import {
  createDriver,
  type Driver,
  enqueueInput,
  runDriver,
  stopDriver,
  wakeAtMs,
} from "./driver.ts";
import type { DiskSnapshotWriter, DriverDisk, DriverPorts } from "./ports.ts";
import {
  coreOptionsOf,
  DEFAULT_SNAPSHOT_DISTANCE,
  type NewMember,
  type RaftServerOptions,
} from "./types.ts";

/** The size of one read while a snapshot is restored. */
const SNAPSHOT_READ_BYTES = 1 << 20;

/** The file store frees space in segments of this size, so compacting a smaller log gains nothing. */
const SNAPSHOT_MIN_LOG_BYTES = 16 << 20;

const STOPPED_MESSAGE =
  "The node was stopped; create a new server on its store, or ask another member";
/**
 * This many turns per `WINDOW_MS` run immediately, so that a single caller has no delay. Under load a turn waits
 * until all pending I/O is read; its inputs then share one write and one message per member.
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
const MAX_ID = 1000;

/** Opens the store. */
export async function initializeRaftNode(
  node: RaftNodeState,
): Promise<{ identity: LogIdentity; isEmpty: boolean }> {
  const { phase, options, random } = node;
  if (phase.kind !== "new") {
    throw new RaftError("bad_call", "The node was initialized before");
  }
  const stored = await options.store.open({
    clusterId: options.cluster.clusterId,
    nodeId: options.id,
    incarnation: randomIdentity(random),
  });
  node.phase = { kind: "open", stored, isFounded: false };
  return { identity: stored.identity, isEmpty: isEmpty(stored) };
}

/** Writes the first configuration into an empty store. */
export async function bootstrapRaftNode(
  node: RaftNodeState,
  members: readonly NewMember[],
): Promise<void> {
  const { phase, options } = node;
  if (phase.kind !== "open") {
    throw new RaftError(
      "bad_call",
      "Call bootstrap after initialize and before start",
    );
  }
  if (!isEmpty(phase.stored)) {
    const message = "The node's store holds a cluster already; " +
      "start the node, or give it an empty directory";
    throw new RaftError("bad_call", message);
  }
  const problem = validateInitialMembers(members, options.id);
  if (problem) throw new RaftError("bad_call", problem);
  const entry = firstEntry(members);
  const hardState = { term: 1, votedFor: 0, commit: 1 };
  await options.store.append({ hardState, entries: [entry] });
  phase.stored = { ...phase.stored, hardState, entries: [entry] };
  phase.isFounded = true;
}

function isEmpty({ snapshot, entries, hardState }: StoredLog): boolean {
  return snapshot === null && entries.length === 0 && hardState.term === 0;
}

/** All initial members write the same first entry, so it needs no election. */
function firstEntry(members: readonly NewMember[]): Entry {
  const founding = members.map((member): Member => ({
    id: member.id,
    incarnation: member.incarnation,
    role: member.role ?? "voter",
    promoteTo: null,
    address: member.address,
    ...member.key === undefined ? {} : { key: member.key },
  })).sort((a, b) => a.id - b.id);
  const data = encodeConfiguration({ members: founding });
  return { index: 1, term: 1, kind: "configuration", data };
}

/** Starts the driver and the transport. */
export async function startRaftNode(node: RaftNodeState): Promise<void> {
  if (node.phase.kind === "new") await initializeRaftNode(node);
  const { phase, options } = node;
  if (phase.kind !== "open") {
    throw new RaftError("bad_call", "The node was started before");
  }
  const applied = options.stateMachine.getLastAppliedIndex();
  if (applied !== 0) {
    const message =
      `The state machine has applied ${applied} entries before; ` +
      "start with a new state machine; the node rebuilds it from snapshot and log";
    throw new RaftError("bad_call", message);
  }
  const transport = typeof options.transport === "function"
    ? options.transport(phase.stored.identity)
    : options.transport;
  const holder: { driver: Driver | null } = { driver: null };
  const loop = createDriverLoop(node.clock, () => holder.driver);
  const driver = createDriver({
    stored: phase.stored,
    options: node.coreOptions,
    policy: {
      distanceEntries: options.cluster.snapshotDistance ??
        DEFAULT_SNAPSHOT_DISTANCE,
      minLogBytes: SNAPSHOT_MIN_LOG_BYTES,
      readBytes: SNAPSHOT_READ_BYTES,
    },
    ports: portsOf(node, transport, loop.wake, () => holder.driver),
  });
  holder.driver = driver;
  node.phase = { kind: "running", driver, loop, transport };
  await transport.start({
    message: (message) => enqueueInput(driver, { kind: "message", message }),
    gone: (peer) => enqueueInput(driver, { kind: "peer_gone", peer }),
    present: (peer) => enqueueInput(driver, { kind: "peer_present", peer }),
  });
  if (phase.isFounded) enqueueInput(driver, { kind: "founded" });
  loop.wake();
}

function portsOf(
  node: RaftNodeState,
  transport: RaftTransport,
  wake: () => void,
  driver: () => Driver | null,
): DriverPorts {
  const { options, clock } = node;
  return {
    disk: createDriverDisk(options.store, {
      isFull: (error) => error instanceof DiskFullError,
      pause: (ms) => pause(clock, ms, node.stopping.signal),
      isStopped: () => node.phase.kind === "stopped",
      fullness: options.onDiskFull ?? (() => {}),
      fail: (error) => driver()?.ports.fail(error),
    }),
    machine: options.stateMachine,
    random: node.random,
    observer: options.observer ?? {},
    nowMs: () => clock.nowMs(),
    send: (message) => transport.send(message),
    // Two turns of the event loop: the first hands the bytes to the connections, which write them before the second.
    afterSending: (run) => void setImmediate(() => setImmediate(run)),
    probe: (peer) => transport.probe(peer),
    setPeers: (peers, at) => transport.setPeers(peers, at),
    wake,
    fail: (error) => {
      invariant(error instanceof RaftError, "a driver fails with a RaftError");
      // If the shutdown itself fails, `stopped` rejects.
      stopRaftNode(node, error).catch((cause) => node.ended.reject(cause));
    },
    changed: () => notify(node),
  };
}

/** Stops the node. Only the first call's reason is kept. */
export async function stopRaftNode(
  node: RaftNodeState,
  reason: RaftError | null,
): Promise<void> {
  const { phase, options, stopping, ended } = node;
  if (phase.kind === "stopped") {
    await ended.promise;
    return;
  }
  const stopped = reason ?? new RaftError("stopped", STOPPED_MESSAGE);
  node.phase = {
    kind: "stopped",
    reason: stopped,
    driver: phase.kind === "running" ? phase.driver : null,
  };
  stopping.abort();
  if (phase.kind === "running") {
    phase.loop.stop();
    stopDriver(phase.driver, stopped);
  }
  try {
    if (phase.kind === "running") await phase.transport.stop();
  } finally {
    // Release the store's lock even if the transport fails to stop.
    if (phase.kind !== "new") await options.store.close();
    node.listeners.clear();
    ended.resolve(reason);
  }
}

function notify({ listeners }: RaftNodeState): void {
  for (const listener of listeners) listener();
}

/** The lifecycle phase of a node. */
type RaftNodePhase =
  | { readonly kind: "new" }
  | { readonly kind: "open"; stored: StoredLog; isFounded: boolean }
  | {
    readonly kind: "running";
    readonly driver: Driver;
    readonly loop: DriverLoop;
    readonly transport: RaftTransport;
  }
  | {
    readonly kind: "stopped";
    readonly reason: RaftError;
    /** Null if it never ran. */
    readonly driver: Driver | null;
  };

/** The state of a server. */
export interface RaftNodeState {
  readonly options: RaftServerOptions;
  coreOptions: CoreOptions;
  readonly clock: Clock;
  readonly random: Random;
  readonly listeners: Set<() => void>;
  /** Aborts disk retries and pauses when the node stops. */
  readonly stopping: AbortController;
  readonly ended: PromiseWithResolvers<RaftError | null>;
  phase: RaftNodePhase;
}

/** Creates an uninitialized node. */
export function createRaftNodeState(options: RaftServerOptions): RaftNodeState {
  const problem = validateMemberIds([options.id]);
  if (problem) throw new RaftError("bad_call", problem);
  return {
    options,
    coreOptions: coreOptionsOf(options.cluster),
    clock: options.clock ?? systemClock(),
    random: options.random ?? systemRandom(),
    listeners: new Set(),
    stopping: new AbortController(),
    ended: Promise.withResolvers(),
    phase: { kind: "new" },
  };
}

/** Returns the driver, or throws if the node is not running. */
export function runningDriver({ phase }: RaftNodeState): Driver {
  switch (phase.kind) {
    case "running":
      return phase.driver;
    case "stopped":
      throw phase.reason;
    default:
      throw new RaftError(
        "bad_call",
        "The node does not run yet; call start first",
      );
  }
}

/** Adds the leader's id and address, if known, to a `not_leader` error. */
export function withLeaderHint({ core }: Driver, error: RaftError): RaftError {
  if (error.code !== "not_leader" || core.leaderId === 0) return error;
  const { configuration } = latestConfiguration(core.configurations);
  const address = memberOf(configuration, core.leaderId)?.address ?? "";
  const leader = { id: core.leaderId, address };
  return new RaftError(error.code, error.message, { leader, cause: error });
}

/** A failing disk stops a node at any moment, so its last state stays readable. */
export function observedDriver(node: RaftNodeState): Driver {
  const { phase } = node;
  return phase.kind === "stopped" && phase.driver || runningDriver(node);
}

/** Calls `runDriver` on request and at the driver's deadlines. */
interface DriverLoop {
  /** Schedules a turn. */
  wake(): void;
  /** Ends the loop. */
  stop(): void;
}

/**
 * Creates the loop for a driver, which is created afterwards.
 *
 * @param clock The time source.
 * @param driver The driver, null before it exists.
 */
function createDriverLoop(
  clock: Clock,
  driver: () => Driver | null,
): DriverLoop {
  const isQuiet = createTurnCounter(clock);
  let scheduled = false;
  let stopped = false;
  let timer: Timer | null = null;
  let timerAtMs = Infinity;
  let immediate: ReturnType<typeof setImmediate> | null = null;

  function turn(): void {
    scheduled = false;
    const node = driver();
    if (stopped || !node) return;
    runDriver(node);
    arm(wakeAtMs(node));
  }

  function arm(atMs: number): void {
    if (stopped || atMs >= timerAtMs || atMs === Infinity) return;
    timer?.cancel();
    timerAtMs = atMs;
    // Rounded up: a timer that is early would find nothing due.
    const delayMs = Math.max(0, Math.ceil(atMs - clock.nowMs()));
    timer = clock.after(delayMs, ring);
  }

  /** The deadline may have moved since the timer was set; under load it usually has. */
  function ring(): void {
    timer = null;
    timerAtMs = Infinity;
    const node = driver();
    if (stopped || !node) return;
    const atMs = wakeAtMs(node);
    if (atMs > clock.nowMs()) arm(atMs);
    else turn();
  }

  function wake(): void {
    if (scheduled || stopped) return;
    scheduled = true;
    if (isQuiet()) {
      queueMicrotask(turn);
      return;
    }
    // Not a timer: one of 0 ms takes a millisecond or two.
    immediate = setImmediate(() => {
      immediate = null;
      turn();
    });
  }

  return {
    wake,
    stop(): void {
      stopped = true;
      timer?.cancel();
      if (immediate) clearImmediate(immediate);
    },
  };
}

/** Returns a function that counts a turn and returns whether the turn may run immediately. */
function createTurnCounter(clock: Clock): () => boolean {
  let windowStartMs = -Infinity;
  let turnsInWindow = 0;
  return () => {
    const nowMs = clock.nowMs();
    if (nowMs - windowStartMs >= WINDOW_MS) {
      windowStartMs = nowMs;
      turnsInWindow = 0;
    }
    turnsInWindow += 1;
    return turnsInWindow <= QUIET_TURNS;
  };
}

/** Options for {@linkcode createDriverDisk}. */
interface DiskOptions {
  /** Whether an error means a full disk. The store is unchanged then, so the write can be retried. */
  readonly isFull: (error: unknown) => boolean;
  /** Waits; ends early when the node stops. */
  readonly pause: (ms: number) => Promise<void>;
  /** Whether the node has stopped. No callback runs after that. */
  readonly isStopped: () => boolean;
  /** Called once when the disk becomes full, and once when it has space again. */
  readonly fullness: (full: boolean) => void;
  /** Called when a callback throws, which is fatal. */
  readonly fail: (error: Error) => void;
}

/** Adapts a promise-based store to the driver's callbacks. */
function createDriverDisk(
  store: RaftLogStore,
  options: DiskOptions,
): DriverDisk {
  const answer = <T>(
    promise: Promise<T>,
    done: (result: T | Error) => void,
  ): void => {
    promise.then(
      (value) => deliver(options, () => done(value)),
      (error) => deliver(options, () => done(asError(error))),
    );
  };
  const finish = (
    promise: Promise<void>,
    done: (error: Error | null) => void,
  ): void => answer(promise, (result) => done(result ?? null));
  return {
    append: (batch, done) =>
      finish(retryWhileDiskFull(options, () => store.append(batch)), done),
    compact: (index, term, done) => finish(store.compact(index, term), done),
    reset: (index, term, done) =>
      finish(retryWhileDiskFull(options, () => store.reset(index, term)), done),
    beginSnapshot: (meta, done) =>
      answer(
        store.beginSnapshot(meta).then((writer) => writerOf(writer, finish)),
        done,
      ),
    readSnapshot: (index, offset, maxBytes, done) =>
      answer(store.readSnapshot(index, offset, maxBytes), done),
  };

  function writerOf(
    writer: SnapshotWriter,
    finishWrite: typeof finish,
  ): DiskSnapshotWriter {
    return {
      write: (data, done) =>
        finishWrite(
          writer.write(data).then(() => options.pause(SNAPSHOT_PIECE_PAUSE_MS)),
          done,
        ),
      commit: (done) => answer(writer.commit(), done),
      abort: () => finishWrite(writer.abort(), () => {}),
    };
  }
}

/** Retries a write until the disk has space. A full disk is not fatal; a leader steps down meanwhile. */
async function retryWhileDiskFull(
  options: DiskOptions,
  write: () => Promise<void>,
): Promise<void> {
  let full = false;
  while (true) {
    try {
      await write();
      if (full) options.fullness(false);
      return;
    } catch (error) {
      if (!options.isFull(error) || options.isStopped()) throw error;
    }
    if (!full) options.fullness(true);
    full = true;
    await options.pause(DISK_FULL_RETRY_MS);
  }
}

function deliver(options: DiskOptions, run: () => void): void {
  if (options.isStopped()) return;
  try {
    run();
  } catch (error) {
    options.fail(asError(error));
  }
}

function asError(error: unknown): Error {
  return error instanceof Error ? error : new Error(messageOf(error));
}

/** Validates a new member. Returns an error message, or null. */
export function validateNewMember(
  { id, incarnation }: Pick<NewMember, "id" | "incarnation">,
): string | null {
  const problem = validateMemberIds([id]);
  if (problem) return problem;
  if (Number.isSafeInteger(incarnation) && incarnation > 0) return null;
  return `Incarnation ${incarnation} of member ${id} is invalid; ` +
    "use the one that its initialize() returns";
}

/** Validates the initial members of a cluster. Returns an error message, or null. */
function validateInitialMembers(
  members: readonly NewMember[],
  own: NodeId,
): string | null {
  for (const member of members) {
    const problem = validateNewMember(member);
    if (problem) return problem;
  }
  const problem = validateMemberIds(members.map(({ id }) => id));
  if (problem) return problem;
  if (!members.some(({ id }) => id === own)) {
    return `Node ${own} is not among the founding members; add it`;
  }
  const votes = members.some(({ role }) => role !== "learner");
  return votes ? null : "No founding member votes; make one a voter";
}

/** Validates member ids. Returns an error message, or null. */
function validateMemberIds(ids: readonly NodeId[]): string | null {
  const seen = new Set<NodeId>();
  for (const id of ids) {
    if (!Number.isInteger(id) || id < 1 || id > MAX_ID) {
      return `Member id ${id} is not a whole number from 1 to ${MAX_ID}`;
    }
    if (seen.has(id)) return `Member id ${id} is given twice; ids are unique`;
    seen.add(id);
  }
  return null;
}
