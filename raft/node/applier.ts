/**
 * Applies committed entries to the state machine, and converts its state to and from a snapshot.
 *
 * A client session records which of a node's commands were applied, so that a resent command takes effect only once.
 * Snapshots include the sessions. Otherwise a member that restored one would apply duplicates that the others skip.
 *
 * @module
 */
import { messageOf } from "../../base/mod.ts";
import { type Core, type Entry, entryAt, type Index, type SnapshotMeta, type Term } from "../core/mod.ts";
import { RaftError } from "../errors.ts";
import type { RaftOperation } from "../ports.ts";
import type { DriverPorts } from "./driver_ports.ts";
import type { Proposals } from "./proposals.ts";
import { decodeSessionCommand } from "./session_command.ts";
import { Sessions } from "./sessions.ts";
import { encodeFrame, MACHINE_SECTION, SESSIONS_SECTION, splitFrames } from "./snapshot_frames.ts";

/** The number of entries applied before yielding to the event loop. */
const APPLY_BATCH_ENTRIES = 512;

/** Turns the state machine's errors into `apply_failed`, to distinguish them from storage errors. */
export function callStateMachine<T>(what: string, run: () => T): T {
  try {
    return run();
  } catch (cause) {
    const message = `The state machine failed ${what}: ${messageOf(cause)}; fix the state machine and restart the node`;
    throw new RaftError("apply_failed", message, { cause });
  }
}

/** The replicated state: the state machine and the client sessions. */
export class Applier {
  /** The index of the last applied entry. Only this class writes it and the other public fields. */
  applied: Index = 0;
  /** The size of the entries that were applied since a snapshot was begun or restored. */
  appliedBytes = 0;
  sessions = new Sessions();
  #restoring = false;
  /** Counts restores, so that a superseded restore can stop without effect. */
  #restores = 0;

  constructor(private readonly ports: DriverPorts, private readonly proposals: Proposals) {}

  /** Whether a snapshot is being installed or restored. No entry is applied meanwhile. */
  get restoring(): boolean {
    return this.#restoring;
  }

  /** Stops applying entries, because a snapshot is about to replace the state. */
  suspend(): void {
    this.#restoring = true;
  }

  /** Continues after a restore. Call it only once the core's log continues from the snapshot. */
  resume(): void {
    this.#restoring = false;
  }

  /** Applies a bounded number of committed entries, and returns whether more remain. */
  applyCommitted({ log, commit }: Core): boolean {
    if (this.restoring || this.applied >= commit) return false;
    const { observer, nowMs } = this.ports;
    const startedAtMs = nowMs();
    const count = Math.min(commit - this.applied, APPLY_BATCH_ENTRIES);
    for (let i = 0; i < count; i++) {
      const entry = entryAt(log, this.applied + 1);
      observer.applying?.(entry);
      if (entry.kind === "command") this.#applyCommand(entry, startedAtMs);
      this.applied = entry.index;
      this.appliedBytes += entry.data.length;
    }
    observer.applied?.(count, nowMs() - startedAtMs);
    return this.applied < commit;
  }

  #applyCommand({ data, index, term }: Entry, nowMs: number): void {
    const command = decodeSessionCommand(data);
    if (command.kind === "open_session") {
      this.sessions.open(command.session, index);
      return this.proposals.onSessionOpened(command.session);
    }

    const { id, operation } = command;
    const result = this.sessions.applyOnce(id, index, () => this.#applyOperation(operation, index, term));
    // The session is no longer known, so the command was skipped. Its proposer must open a new session.
    if (result === "expired") return this.proposals.onSessionExpired(id.session);
    // A late duplicate of a command for which the proposer no longer waits.
    if (result === "acknowledged") return;
    // Only the node that proposed the command has a caller waiting for it.
    if (id.session !== this.proposals.session) return;
    this.proposals.onApplied(id.sequence, { index, result }, nowMs);
  }

  /** Runs one operation. A failure stops the node, because skipping the entry would make this replica diverge. */
  #applyOperation(operation: RaftOperation, index: Index, term: Term): Uint8Array {
    const { machine } = this.ports;
    const what = `on entry ${index} of term ${term} (${operation.kind}, ${operation.data.length} bytes)`;
    return callStateMachine(what, () => {
      const output = machine.applyOperation(operation, index, term);
      const last = machine.getLastAppliedIndex();
      if (last !== index) throw new Error(`getLastAppliedIndex() returned ${last} after the entry was applied`);
      return output;
    });
  }

  /** The frames of a snapshot. The first `next()` captures the state; entries may be applied before the second. */
  *frames(): Generator<Uint8Array, void> {
    this.appliedBytes = 0;
    const what = `to create a snapshot at index ${this.applied}`;
    const sessions = this.sessions.snapshot();
    const pieces = callStateMachine(what, () => this.ports.machine.createSnapshot(this.applied)[Symbol.iterator]());
    const read = (): IteratorResult<Uint8Array> => callStateMachine(what, () => pieces.next());
    try {
      // The machine's snapshot may be a generator, which captures nothing until it is read.
      let next = read();
      for (const piece of sessions) yield encodeFrame(SESSIONS_SECTION, piece);
      for (; !next.done; next = read()) yield encodeFrame(MACHINE_SECTION, next.value);
    } finally {
      pieces.return?.();
    }
  }

  /**
   * Restores the state machine and the sessions from a durable snapshot, reading `readBytes` at a time. After
   * `onRestored`, the caller must {@linkcode resume}. It is not called if the restore fails or another supersedes it.
   */
  restore({ index, sizeBytes }: SnapshotMeta, readBytes: number, onRestored: () => void): void {
    const { machine, disk, fail } = this.ports;
    this.suspend();
    this.#restores += 1;
    const generation = this.#restores;
    const sessions = new Sessions();
    const what = `to restore the snapshot at index ${index}`;
    const restore = callStateMachine(what, () => machine.restoreFromSnapshot(index));

    // `partial` is the start of a frame that the previous read ended in.
    const readFrom = (offset: number, partial: Uint8Array): void =>
      disk.readSnapshot(index, offset, readBytes, (bytes) => {
        if (this.#restores !== generation) return;
        if (bytes instanceof Error) return fail(bytes);
        const rest = splitFrames(partial, bytes, (section, piece) => {
          if (section === SESSIONS_SECTION) sessions.restore(piece);
          else callStateMachine(what, () => restore.piece(piece));
        });

        const end = offset + bytes.length;
        const expectsMore = end < sizeBytes;
        if (expectsMore && bytes.length > 0) return readFrom(end, rest);
        const endsMidFrame = rest.length > 0;
        if (expectsMore || endsMidFrame) {
          const message = `The snapshot at index ${index} is truncated at byte ${end} of ${sizeBytes}; remove this ` +
            "member and add it again with an empty directory";
          return fail(new RaftError("storage_failed", message));
        }

        callStateMachine(what, () => restore.done());
        this.sessions = sessions;
        this.applied = index;
        this.appliedBytes = 0;
        onRestored();
      });
    readFrom(0, new Uint8Array());
  }
}
