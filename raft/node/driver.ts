/**
 * Connects the pure core to the disk, the network and the state machine.
 *
 * Work happens in turns. A turn steps the core through all queued inputs, executes the effects, and applies committed
 * entries. Completed I/O queues an input for a later turn, so the core is never re-entered.
 *
 * @module
 */
import { messageOf, randomBelow } from "../../base/mod.ts";
import {
  type Configuration,
  type Core,
  type CoreInput,
  type CoreOptions,
  createCore,
  drain,
  type Effects,
  latestConfiguration,
  nextDeadlineMs,
  type SnapshotCommand,
  step,
} from "../core/mod.ts";
import { RaftError } from "../errors.ts";
import type { StoredLog } from "../ports.ts";
import { Applier } from "./applier.ts";
import type { DriverPorts } from "./driver_ports.ts";
import { Proposals } from "./proposals.ts";
import { Reads } from "./reads.ts";
import { AdminRequests } from "./requests.ts";
import { type SnapshotPolicy, Snapshots } from "./snapshots.ts";
import { WriteQueue } from "./write_queue.ts";

/** The maximum number of rounds of feeding and draining the core in one turn. */
const MAX_ROUNDS_PER_TURN = 4;
/** With at most this many entries, messages are sent before the disk write starts. */
const MAX_ENTRIES_SENT_FIRST = 8;
/** The exclusive upper bound of the random seed and of the first read request ID. */
const RANDOM_BOUND = 0x7fffffff;

/** Runs the pure core and executes its effects. It uses callbacks and no promises, so that the simulator can run it. */
export class Driver {
  readonly core: Core;
  readonly proposals: Proposals;
  readonly reads: Reads;
  readonly requests: AdminRequests;
  readonly applier: Applier;
  readonly snapshots: Snapshots;
  /** The inputs for the next turn. */
  readonly inputs: CoreInput[] = [];
  /** Why the driver stopped; null while it runs. */
  stopped: RaftError | null = null;
  readonly #writes: WriteQueue;
  /** The leader to which proposals were last sent. */
  #lastLeader = { term: 0, leaderId: 0 };
  /** What was last reported through the ports. */
  #reportedConfiguration: Configuration | null = null;
  #reportedState: readonly unknown[] = [];

  /** Starts as a follower. Nothing happens before the first `run`. */
  constructor(stored: StoredLog, options: CoreOptions, policy: SnapshotPolicy, private readonly ports: DriverPorts) {
    const { identity, ...log } = stored;
    const { nodeId, incarnation } = identity;
    const seed = randomBelow(ports.random, RANDOM_BOUND);
    // A fatal error in any part must stop the whole driver before it is reported.
    const guarded = { ...ports, fail: (error: Error) => this.fail(error) };
    this.core = createCore({ ...log, id: nodeId, incarnation, options, seed, nowMs: ports.nowMs() });
    this.proposals = new Proposals(ports);
    this.reads = new Reads(ports, 1 + randomBelow(ports.random, RANDOM_BOUND));
    this.requests = new AdminRequests(this.core);
    this.#writes = new WriteQueue(guarded, (seq) => this.enqueue({ kind: "persisted", seq }));
    this.applier = new Applier(guarded, this.proposals);
    this.snapshots = new Snapshots(policy, this.core, this.applier, guarded, (input) => this.enqueue(input));

    if (!stored.snapshot) return;
    this.applier.restore(stored.snapshot, policy.readBytes, () => {
      this.applier.resume();
      ports.wake();
    });
  }

  /** When `run` must be called at the latest. */
  get wakeAtMs(): number {
    return Math.min(
      nextDeadlineMs(this.core),
      this.proposals.sweepAtMs,
      this.reads.sweepAtMs,
      this.requests.deadlineMs,
    );
  }

  /** The length of the disk write queue. */
  get queuedWrites(): number {
    return this.#writes.length;
  }

  /** Queues an input for the core, and schedules a turn. */
  enqueue(input: CoreInput): void {
    if (this.stopped) return;
    this.inputs.push(input);
    this.ports.wake();
  }

  /** One turn: processes queued inputs and expired timers, and executes the effects. */
  run(): void {
    this.guard(() => this.#turn());
  }

  /** Calls `run` unless the node has stopped, and stops the node if it throws. */
  guard(run: () => void): void {
    if (this.stopped) return;
    try {
      run();
    } catch (error) {
      this.fail(error);
    }
  }

  /** Stops the driver permanently, and fails all pending requests with `reason`. */
  stop(reason: RaftError): void {
    if (this.stopped) return;
    this.stopped = reason;
    this.inputs.length = 0;
    this.proposals.failAll(reason);
    this.reads.failAll(reason);
    this.requests.failAll(reason);
  }

  /** Stops the node after a fatal error, and reports it. */
  fail(cause: unknown): void {
    if (this.stopped) return;
    const reason = cause instanceof RaftError
      ? cause
      : new RaftError("storage_failed", `The node has stopped: ${messageOf(cause)}`, { cause });
    this.stop(reason);
    this.ports.fail(reason);
  }

  #turn(): void {
    const { core, applier, proposals, reads, snapshots } = this;
    const nowMs = this.ports.nowMs();
    step(core, nowMs, { kind: "tick" });
    for (const input of this.inputs.splice(0)) {
      step(core, nowMs, input);
      // Only after this step does the core's log continue from the snapshot that the state machine has restored.
      if (input.kind === "installed") applier.resume();
    }
    proposals.sweep(nowMs, core.options.electionTimeoutMs);
    reads.sweep(nowMs, core.options.electionTimeoutMs);

    // Applying entries can release more requests, for example by opening the session. Submit those in the same turn.
    let hasMoreToApply = false;
    for (let round = 0; round < MAX_ROUNDS_PER_TURN; round++) {
      const hasSubmitted = this.#submit(nowMs);
      // The first round always runs, to execute the effects of the inputs above.
      if (round > 0 && !hasSubmitted) break;
      this.#execute(drain(core));
      hasMoreToApply = applier.applyCommitted(core);
      // A state machine that is being restored must not be read. No read index is as low as 0.
      reads.answer(applier.restoring ? 0 : applier.applied);
    }

    this.requests.settle(nowMs);
    this.#report();
    if (snapshots.isDue) snapshots.take();
    if (hasMoreToApply) this.ports.wake();
  }

  /** Passes pending proposals and reads to the core, if a leader is known. Returns whether there were any. */
  #submit(nowMs: number): boolean {
    const { term, leaderId } = this.core;
    if (leaderId === 0) return false;
    const isNewLeader = term !== this.#lastLeader.term || leaderId !== this.#lastLeader.leaderId;
    if (isNewLeader) {
      // The previous leader may have lost proposals. Resending is safe, because duplicates are applied only once.
      this.proposals.resend();
      this.#lastLeader = { term, leaderId };
    }
    const proposals = this.proposals.takeUnsent();
    if (proposals.length > 0) step(this.core, nowMs, { kind: "propose", proposals });
    const requestId = this.reads.takeRequest(nowMs);
    if (requestId !== null) step(this.core, nowMs, { kind: "read", requestId });
    return proposals.length > 0 || requestId !== null;
  }

  /** Hands each effect to the component that carries it out, and then starts the next disk write. */
  #execute({ persist, messages, reads, refused, changes, transfers, probes, snapshots }: Effects): void {
    const ports = this.ports;
    const isLeader = this.core.role === "leader";
    if (persist) this.#writes.addBatch(persist);
    for (const message of messages) ports.send(message);
    for (const outcome of reads) this.reads.onOutcome(outcome);
    for (const proposal of refused) this.proposals.onRefused(proposal);
    for (const outcome of changes) this.requests.onChange(outcome);
    for (const outcome of transfers) this.requests.onTransfer(outcome);
    for (const peer of probes) ports.probe(peer);
    for (const command of snapshots) this.#executeSnapshot(command);

    // The latency of a proposal is a round trip plus a follower's disk write, not the leader's own write. So the
    // append is sent first (dissertation §10.2.1). A large batch is better written at once.
    const isSmallWrite = persist !== null && persist.entries.length <= MAX_ENTRIES_SENT_FIRST;
    const sendsFirst = isLeader && messages.length > 0 && isSmallWrite;
    if (sendsFirst) ports.afterSending(() => this.guard(() => this.#writes.writeNext()));
    else this.#writes.writeNext();
  }

  #executeSnapshot(command: SnapshotCommand): void {
    switch (command.kind) {
      case "compact":
        this.#writes.addBaseChange(command);
        return;
      case "read_chunk":
        return this.snapshots.readChunk(command.to, command.snapshot, command.offset);
      case "write_chunk":
        return this.snapshots.writeChunk(command.snapshot, command.offset, command.data);
      case "discard":
        return this.snapshots.discard();
      case "install":
        return this.#installSnapshot(command);
    }
  }

  /** Installs a received snapshot, resets the log on disk unless it matches the snapshot, and then tells the core. */
  #installSnapshot(command: Extract<SnapshotCommand, { kind: "install" }>): void {
    this.snapshots.install((snapshot) => {
      const { index, term } = snapshot;
      this.proposals.onSnapshot(this.applier.sessions, index);
      const done = (): void => this.enqueue({ kind: "installed", snapshot });
      if (command.keepLog) return done();
      // The core accepts appends again once it hears of the installation, so the old log must be reset before that.
      this.#writes.addBaseChange({ kind: "reset", index, term, done });
      this.#writes.writeNext();
    });
  }

  /** Notifies the transport of a new configuration, and the listeners of any visible change. */
  #report(): void {
    const { id, role, term, leaderId, commit, snapshot, configurations } = this.core;
    const latest = latestConfiguration(configurations);
    const { configuration } = latest;
    // Configurations and snapshot metadata are immutable, so comparing them by identity detects every change.
    if (configuration !== this.#reportedConfiguration) {
      this.#reportedConfiguration = configuration;
      const peers = configuration.members.filter((member) => member.id !== id);
      this.ports.setPeers(new Map(peers.map((peer) => [peer.id, peer.address])), latest);
    }
    const state = [role, term, leaderId, commit, snapshot, configuration, this.applier.applied];
    if (state.every((value, i) => value === this.#reportedState[i])) return;
    this.#reportedState = state;
    this.ports.changed();
  }
}
