/**
 * The state machine's side of a node: applying entries, and taking, receiving and restoring snapshots.
 *
 * @module
 */
import { invariant, messageOf, present } from "../../base/mod.ts";
import {
  configurationAt,
  type Core,
  type CoreInput,
  type Entry,
  entryAt,
  type Index,
  type NodeId,
  type SnapshotMeta,
  termAt,
} from "../core/mod.ts";
import { DiskFullError, RaftError } from "../errors.ts";
import type { Proposals } from "./requests.ts";
import { decodeSessionCommand, Sessions } from "./sessions.ts";
import type { DiskSnapshotWriter, DriverPorts } from "./types.ts";

/** The number of entries applied before yielding to the event loop. */
const APPLY_BATCH_ENTRIES = 512;
/** At this multiple of the snapshot distance, `minLogBytes` no longer applies. */
const MAX_DISTANCE_RATIO = 5;
/** Entries of this total size make a snapshot due, however few they are, because the log is in memory. */
const MAX_DISTANCE_BYTES = 16 << 20;
/** How long a full disk delays the next snapshot. */
const DISK_FULL_PAUSE_MS = 10_000;

/** A snapshot is a series of frames: a length of four bytes, a section, and one piece of that section. */
const FRAME_HEADER_BYTES = 5;
const SESSIONS_SECTION = 0;
const MACHINE_SECTION = 1;

/** When to take snapshots, and how to read them. */
export interface SnapshotPolicy {
  /** The minimum number of entries between two snapshots, unless they are large; 0 disables them. */
  distanceEntries: number;
  /**
   * The minimum log size for a snapshot, unless `MAX_DISTANCE_RATIO` times the distance is reached. Without it, a small
   * state under heavy load would be snapshotted constantly.
   */
  readonly minLogBytes: number;
  /** The size of one read during a restore. */
  readonly readBytes: number;
}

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
  applied: Index = 0;
  /** The size of the entries that were applied since a snapshot was begun or restored. */
  appliedBytes = 0;
  sessions = new Sessions();
  /** Whether a snapshot is being restored. No entry is applied meanwhile. */
  restoring = false;
  /** Counts restores, so that a superseded restore can stop without effect. */
  #restores = 0;

  constructor(private readonly ports: DriverPorts, private readonly proposals: Proposals) {}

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
    const { machine } = this.ports;
    // A failure stops the node: skipping the entry would make this replica diverge.
    const what = `on entry ${index} of term ${term} (${operation.kind}, ${operation.data.length} bytes)`;
    const result = this.sessions.applyOnce(id, index, () =>
      callStateMachine(what, () => {
        const answer = machine.applyOperation(operation, index, term);
        const last = machine.getLastAppliedIndex();
        if (last === index) return answer;
        throw new Error(`its last applied index is ${last} afterwards`);
      }));
    if (result === "expired") return this.proposals.onSessionExpired(id.session);
    if (result === "acknowledged" || id.session !== this.proposals.session) return;
    this.proposals.onApplied(id.sequence, { index, result }, nowMs);
  }

  /** The frames of a snapshot. The first `next()` captures the state; entries may be applied before the second. */
  *frames(): Generator<Uint8Array, void> {
    const what = `in its snapshot at ${this.applied}`;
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
   * Restores the state machine and the sessions from a durable snapshot. No entry is applied until the caller clears
   * `restoring`, which it does once the core knows of the snapshot.
   */
  restore({ index, sizeBytes }: SnapshotMeta, readBytes: number, restored: () => void): void {
    const { machine, disk, fail } = this.ports;
    this.restoring = true;
    const generation = ++this.#restores;
    const sessions = new Sessions();
    const what = `to restore the snapshot at ${index}`;
    const restore = callStateMachine(what, () => machine.restoreFromSnapshot(index));
    const readFrom = (offset: number, partial: Uint8Array): void =>
      disk.readSnapshot(index, offset, readBytes, (bytes) => {
        if (this.#restores !== generation) return;
        if (bytes instanceof Error) return fail(bytes);
        const rest = splitFrames(partial, bytes, (section, piece) => {
          if (section === SESSIONS_SECTION) sessions.restore(piece);
          else callStateMachine(what, () => restore.piece(piece));
        });
        const end = offset + bytes.length;
        if (bytes.length > 0 && end < sizeBytes) return readFrom(end, rest);
        if (end < sizeBytes || rest.length > 0) {
          const message =
            `The snapshot at ${index} ends at byte ${end} of ${sizeBytes}; remove this member and add it again with an empty directory`;
          return fail(new RaftError("storage_failed", message));
        }
        callStateMachine(what, () => restore.done());
        this.sessions = sessions;
        this.applied = index;
        this.appliedBytes = 0;
        restored();
      });
    readFrom(0, new Uint8Array());
  }
}

function encodeFrame(section: number, piece: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(FRAME_HEADER_BYTES + piece.length);
  new DataView(bytes.buffer).setUint32(0, piece.length);
  bytes[4] = section;
  bytes.set(piece, FRAME_HEADER_BYTES);
  return bytes;
}

/** Calls `found` for each complete frame in `partial` and `bytes`, and returns what is left. */
function splitFrames(
  partial: Uint8Array,
  bytes: Uint8Array,
  found: (section: number, piece: Uint8Array) => void,
): Uint8Array {
  let rest = new Uint8Array(partial.length + bytes.length);
  rest.set(partial);
  rest.set(bytes, partial.length);
  while (rest.length >= FRAME_HEADER_BYTES) {
    const header = new DataView(rest.buffer, rest.byteOffset);
    const end = FRAME_HEADER_BYTES + header.getUint32(0);
    if (rest.length < end) break;
    const section = header.getUint8(4);
    invariant(section <= MACHINE_SECTION, `section ${section} is unknown`);
    found(section, rest.subarray(FRAME_HEADER_BYTES, end));
    rest = rest.subarray(end);
  }
  return rest;
}

/**
 * Whether enough entries or bytes were applied, and the log is as large as the last snapshot.
 *
 * @param unreadableIndex The index of a snapshot that could not be read for another member, or 0.
 */
export function isSnapshotDue(
  { distanceEntries, minLogBytes }: SnapshotPolicy,
  { snapshot, log }: Pick<Core, "snapshot" | "log">,
  { applied, appliedBytes }: Pick<Applier, "applied" | "appliedBytes">,
  unreadableIndex: Index,
): boolean {
  const distance = applied - (snapshot?.index ?? 0);
  // Replace a damaged snapshot at once: a member that needs it cannot catch up until then.
  if (snapshot?.index === unreadableIndex && distance > 0) return true;
  const isLong = log.sizeBytes >= minLogBytes || distance >= distanceEntries * MAX_DISTANCE_RATIO;
  const stateBytes = snapshot?.sizeBytes ?? 0;
  const isFar = distance >= distanceEntries && isLong && log.sizeBytes >= stateBytes;
  return distanceEntries > 0 && (isFar || appliedBytes >= Math.max(MAX_DISTANCE_BYTES, stateBytes));
}

/** Takes this node's snapshots, reads them for other members, and receives the leader's. */
export class Snapshots {
  #isTaking = false;
  #unreadableIndex = 0;
  /** The earliest time for the next snapshot after the disk was full. */
  #notBeforeMs = 0;
  /** The snapshot that is being received. */
  #incoming: { writer?: DiskSnapshotWriter } | null = null;

  constructor(
    readonly policy: SnapshotPolicy,
    private readonly core: Core,
    private readonly applier: Applier,
    private readonly ports: DriverPorts,
    private readonly enqueue: (input: CoreInput) => void,
  ) {}

  get isDue(): boolean {
    return this.core.nowMs >= this.#notBeforeMs &&
      isSnapshotDue(this.policy, this.core, this.applier, this.#unreadableIndex);
  }

  /** Writes a snapshot while further entries are applied, unless one is in progress or there is nothing new. */
  take(): void {
    const { log, configurations, snapshot: last } = this.core;
    const { applied: index, restoring } = this.applier;
    if (this.#isTaking || restoring || index <= (last?.index ?? 0)) return;
    const term = termAt(log, index);
    invariant(term !== null, `entry ${index} was compacted before its snapshot`);
    const { configuration, index: configurationIndex } = configurationAt(configurations, index);
    const { disk, observer, nowMs } = this.ports;
    const startedAtMs = nowMs();
    this.#isTaking = true;
    this.applier.appliedBytes = 0;
    const frames = this.applier.frames();
    const first = frames.next();
    const fail = (error: Error, writer?: DiskSnapshotWriter): void => {
      frames.return();
      this.#isTaking = false;
      if (!(error instanceof DiskFullError)) return this.ports.fail(error);
      // A full disk is not fatal here: the log still has the entries, and a later snapshot may fit.
      writer?.abort();
      this.#notBeforeMs = nowMs() + DISK_FULL_PAUSE_MS;
    };
    const write = (writer: DiskSnapshotWriter, frame: IteratorResult<Uint8Array>): void => {
      if (!frame.done) {
        return writer.write(frame.value, (error) => error ? fail(error, writer) : write(writer, frames.next()));
      }
      writer.commit((snapshot) => {
        if (snapshot instanceof Error) return fail(snapshot, writer);
        this.#isTaking = false;
        observer.snapshotTaken?.(snapshot.sizeBytes, nowMs() - startedAtMs);
        this.enqueue({ kind: "snapshot_taken", snapshot });
      });
    };
    disk.beginSnapshot(
      { index, term, configuration, configurationIndex },
      (writer) => writer instanceof Error ? fail(writer) : write(writer, first),
    );
  }

  readChunk(to: NodeId, snapshot: SnapshotMeta, offset: number): void {
    const { index } = snapshot;
    this.ports.disk.readSnapshot(index, offset, this.core.options.snapshotChunkBytes, (result) => {
      const failed = result instanceof Error;
      if (failed && this.#unreadableIndex !== index) {
        this.#unreadableIndex = index;
        this.ports.observer.snapshotUnreadable?.(index, result);
      }
      this.enqueue({ kind: "chunk_read", to, snapshot, offset, data: failed ? null : result });
    });
  }

  writeChunk(snapshot: SnapshotMeta, offset: number, data: Uint8Array): void {
    if (offset === 0) {
      this.discard();
      this.#incoming = {};
    }
    const incoming = this.#incoming;
    if (!incoming) return;
    const { index } = snapshot;
    const written = (error: Error | null): void => {
      if (this.#incoming !== incoming) return;
      if (!error) return this.enqueue({ kind: "chunk_written", index, nextOffset: offset + data.length });
      if (!(error instanceof DiskFullError)) return this.ports.fail(error);
      this.discard();
      this.enqueue({ kind: "chunk_failed", index });
    };
    if (offset > 0) return incoming.writer?.write(data, written);
    this.ports.disk.beginSnapshot(snapshot, (writer) => {
      if (writer instanceof Error) return written(writer);
      if (this.#incoming !== incoming) return writer.abort();
      incoming.writer = writer;
      writer.write(data, written);
    });
  }

  discard(): void {
    this.#incoming?.writer?.abort();
    this.#incoming = null;
  }

  /** Makes the received snapshot durable, then restores the state machine from it. */
  install(installed: (snapshot: SnapshotMeta) => void): void {
    const writer = present(this.#incoming?.writer, "a received snapshot to install");
    this.#incoming = null;
    this.applier.restoring = true;
    writer.commit((snapshot) => {
      if (snapshot instanceof Error) return this.ports.fail(snapshot);
      this.applier.restore(snapshot, this.policy.readBytes, () => {
        this.ports.observer.snapshotInstalled?.(snapshot.sizeBytes);
        installed(snapshot);
      });
    });
  }
}
