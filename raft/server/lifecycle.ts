import { invariant, pause, randomIdentity } from "../../base/mod.ts";
import { encodeConfiguration, type Entry, type Member } from "../core/mod.ts";
import {
  createDriver,
  type Driver,
  type DriverPorts,
  enqueueInput,
  stopDriver,
} from "../driver/mod.ts";
import { DiskFullError, RaftError } from "../errors.ts";
import type { LogIdentity, RaftTransport, StoredLog } from "../ports.ts";
import { DEFAULT_SNAPSHOT_DISTANCE } from "./config.ts";
import { createDriverDisk } from "./disk.ts";
import { createDriverLoop } from "./loop.ts";
import { validateInitialMembers } from "./members.ts";
import type { RaftNodeState } from "./node.ts";
import type { NewMember } from "./types.ts";

/** The size of one read while a snapshot is restored. */
const SNAPSHOT_READ_BYTES = 1 << 20;

/** The file store frees space in segments of this size, so compacting a smaller log gains nothing. */
const SNAPSHOT_MIN_LOG_BYTES = 16 << 20;

const STOPPED_MESSAGE =
  "The node was stopped; create a new server on its store, or ask another member";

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
