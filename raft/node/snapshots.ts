import { invariant } from "../../base/mod.ts";
import {
  configurationAt,
  type Core,
  type CoreInput,
  type SnapshotCommand,
  type SnapshotMeta,
  termAt,
} from "../core/mod.ts";
import { DiskFullError, RaftError } from "../errors.ts";
import type { Applier } from "./applier.ts";
import {
  beginMachineSnapshot,
  callStateMachine,
  type DiskSnapshotWriter,
  type DriverPorts,
} from "./ports.ts";
import {
  createSessionTable,
  restoreSession,
  snapshotSessions,
} from "./sessions.ts";

/** At this multiple of the snapshot distance, `minLogBytes` no longer applies. */
const MAX_DISTANCE_RATIO = 5;

/** How long a full disk delays the next snapshot. */
const DISK_FULL_PAUSE_MS = 10_000;
const HEADER_BYTES = 5;
const SECTIONS: readonly SnapshotSection[] = ["sessions", "machine"];

/** A snapshot that is being received. */
interface IncomingSnapshot {
  readonly index: number;
  writer: DiskSnapshotWriter | null;
}

/** A node's current snapshot activity. */
export interface Snapshots {
  /** Whether a local snapshot is being written. */
  taking: boolean;
  /** The index of a snapshot that could not be read for another member, or 0. */
  unreadableIndex: number;
  /** The earliest time for the next snapshot after the disk was full. */
  notBeforeMs: number;
  incoming: IncomingSnapshot | null;
}

/** When to take snapshots. */
export interface SnapshotPolicy {
  /** The minimum number of entries between two snapshots; 0 disables them. */
  readonly distanceEntries: number;
  /**
   * The minimum log size for a snapshot, unless `MAX_DISTANCE_RATIO` times the distance is reached. Without it, a
   * small state under heavy load would be snapshotted constantly.
   */
  readonly minLogBytes: number;
  /** The size of one read during a restore. */
  readonly readBytes: number;
}

/** Creates the state of a node without snapshot activity. */
export function createSnapshots(): Snapshots {
  return { taking: false, unreadableIndex: 0, notBeforeMs: 0, incoming: null };
}

/** Whether a snapshot is due: enough entries were applied, and the log is as large as the last snapshot. */
export function isSnapshotDue(
  snapshots: Snapshots,
  policy: SnapshotPolicy,
  core: Pick<Core, "nowMs" | "snapshot" | "log">,
  applier: Pick<Applier, "applied" | "restoring">,
): boolean {
  if (snapshots.taking || applier.restoring) return false;
  if (core.nowMs < snapshots.notBeforeMs) return false;
  const lastIndex = core.snapshot?.index ?? 0;
  const distance = applier.applied - lastIndex;
  // Replace a damaged snapshot at once: a member that needs it cannot catch up until then.
  const isDamaged = lastIndex > 0 && lastIndex === snapshots.unreadableIndex;
  if (isDamaged && distance > 0) return true;
  if (policy.distanceEntries === 0) return false;
  const { distanceEntries, minLogBytes } = policy;
  const isLong = core.log.sizeBytes >= minLogBytes ||
    distance >= distanceEntries * MAX_DISTANCE_RATIO;
  return distance >= distanceEntries && isLong &&
    core.log.sizeBytes >= (core.snapshot?.sizeBytes ?? 0);
}

/** Writes a snapshot at the applied index, piece by piece, while further entries are applied. */
export function takeSnapshot(
  snapshots: Snapshots,
  core: Core,
  applier: Applier,
  ports: DriverPorts,
  input: (input: CoreInput) => void,
): void {
  const index = applier.applied;
  const term = termAt(core.log, index);
  invariant(term !== null, `entry ${index} was compacted before its snapshot`);
  const at = configurationAt(core.configurations, index);
  const meta = {
    index,
    term,
    configuration: at.configuration,
    configurationIndex: at.index,
  };
  const startedAtMs = ports.nowMs();
  snapshots.taking = true;
  const frames = framesOf(applier, ports, index);
  const fail = (error: Error, writer?: DiskSnapshotWriter): void => {
    frames.return?.();
    snapshots.taking = false;
    if (!(error instanceof DiskFullError)) return ports.fail(error);
    // A full disk is not fatal here: the log still has the entries, and a later snapshot may fit.
    writer?.abort();
    snapshots.notBeforeMs = ports.nowMs() + DISK_FULL_PAUSE_MS;
  };
  ports.disk.beginSnapshot(meta, (writer) => {
    if (writer instanceof Error) return fail(writer);
    writeFrames(frames, writer, (error) => fail(error, writer), () => {
      writer.commit((snapshot) => {
        if (snapshot instanceof Error) return fail(snapshot, writer);
        snapshots.taking = false;
        const tookMs = ports.nowMs() - startedAtMs;
        ports.observer.snapshotTaken?.(snapshot.sizeBytes, tookMs);
        input({ kind: "snapshot_taken", snapshot });
      });
    });
  });
}

function framesOf(
  applier: Applier,
  ports: DriverPorts,
  index: number,
): Iterator<Uint8Array> {
  // Both start in the same turn, so they capture the same applied index.
  const sessions = snapshotSessions(applier.sessions)[Symbol.iterator]();
  const machine = beginMachineSnapshot(ports.machine, index);
  return {
    next(): IteratorResult<Uint8Array> {
      const session = sessions.next();
      if (!session.done) return framed("sessions", session.value);
      const piece = machine.next();
      return piece.done ? piece : framed("machine", piece.value);
    },
    return(): IteratorResult<Uint8Array> {
      return machine.return?.() ?? { done: true, value: undefined };
    },
  };
}

function framed(
  section: SnapshotSection,
  piece: Uint8Array,
): IteratorResult<Uint8Array> {
  return { done: false, value: encodeSnapshotFrame(section, piece) };
}

function writeFrames(
  frames: Iterator<Uint8Array>,
  writer: DiskSnapshotWriter,
  fail: (error: Error) => void,
  written: () => void,
): void {
  const next = frames.next();
  if (next.done) {
    written();
    return;
  }
  writer.write(next.value, (error) => {
    if (error) fail(error);
    else writeFrames(frames, writer, fail, written);
  });
}

/** Executes a command of the core for sending or receiving a snapshot. */
export function executeSnapshotCommand(
  snapshots: Snapshots,
  command: SnapshotCommand,
  ports: DriverPorts,
  chunkBytes: number,
  input: (input: CoreInput) => void,
): void {
  switch (command.kind) {
    case "read_chunk": {
      const { to, snapshot, offset } = command;
      const { index } = snapshot;
      ports.disk.readSnapshot(index, offset, chunkBytes, (result) => {
        const data = result instanceof Error ? null : result;
        if (result instanceof Error) {
          noteUnreadable(snapshots, index, result, ports);
        }
        input({ kind: "chunk_read", to, snapshot, offset, data });
      });
      return;
    }
    case "write_chunk":
      return writeChunk(snapshots, command, ports, input);
    case "discard":
      return discard(snapshots);
  }
}

/** Reports an unreadable snapshot once, and makes the next snapshot due. */
function noteUnreadable(
  snapshots: Snapshots,
  index: number,
  error: Error,
  { observer }: DriverPorts,
): void {
  if (snapshots.unreadableIndex === index) return;
  snapshots.unreadableIndex = index;
  observer.snapshotUnreadable?.(index, error);
}

function writeChunk(
  snapshots: Snapshots,
  command: Extract<SnapshotCommand, { kind: "write_chunk" }>,
  ports: DriverPorts,
  input: (input: CoreInput) => void,
): void {
  const { snapshot, offset, data } = command;
  const { index } = snapshot;
  const write = (incoming: IncomingSnapshot): void => {
    incoming.writer?.write(data, (error) => {
      if (snapshots.incoming !== incoming) return;
      if (error) return failIncoming(snapshots, error, ports, input);
      const nextOffset = offset + data.length;
      input({ kind: "chunk_written", index, nextOffset });
    });
  };
  if (offset > 0) {
    if (snapshots.incoming) write(snapshots.incoming);
    return;
  }
  discard(snapshots);
  const incoming: IncomingSnapshot = { index, writer: null };
  snapshots.incoming = incoming;
  ports.disk.beginSnapshot(snapshot, (writer) => {
    if (snapshots.incoming !== incoming) {
      if (!(writer instanceof Error)) writer.abort();
      return;
    }
    if (writer instanceof Error) {
      return failIncoming(snapshots, writer, ports, input);
    }
    incoming.writer = writer;
    write(incoming);
  });
}

function failIncoming(
  snapshots: Snapshots,
  error: Error,
  ports: DriverPorts,
  input: (input: CoreInput) => void,
): void {
  const index = snapshots.incoming?.index ?? 0;
  if (!(error instanceof DiskFullError)) return ports.fail(error);
  discard(snapshots);
  input({ kind: "chunk_failed", index });
}

function discard(snapshots: Snapshots): void {
  snapshots.incoming?.writer?.abort();
  snapshots.incoming = null;
}

/** Makes a received snapshot durable, then restores the state machine from it. */
export function installSnapshot(
  snapshots: Snapshots,
  applier: Applier,
  policy: SnapshotPolicy,
  ports: DriverPorts,
  installed: (snapshot: SnapshotMeta) => void,
): void {
  const { incoming } = snapshots;
  invariant(
    incoming !== null && incoming.writer !== null,
    "there is no received snapshot to install",
  );
  snapshots.incoming = null;
  applier.restoring = true;
  incoming.writer.commit((snapshot) => {
    if (snapshot instanceof Error) return ports.fail(snapshot);
    restoreMachine(applier, snapshot, policy, ports, () => {
      ports.observer.snapshotInstalled?.(snapshot.sizeBytes);
      installed(snapshot);
    });
  });
}

/**
 * Restores the state machine and the sessions from a durable snapshot. No entry is applied until the caller clears
 * `restoring`, which it does once the core knows of the snapshot.
 */
export function restoreMachine(
  applier: Applier,
  snapshot: SnapshotMeta,
  policy: SnapshotPolicy,
  ports: DriverPorts,
  restored: () => void,
): void {
  const { index, sizeBytes } = snapshot;
  applier.restoring = true;
  applier.restores += 1;
  const { restores } = applier;
  const sessions = createSessionTable();
  const what = `to restore the snapshot at ${index}`;
  const restore = callStateMachine(
    what,
    () => ports.machine.restoreFromSnapshot(index),
  );
  const reader = createSnapshotFrameReader();
  const readFrom = (offset: number): void => {
    ports.disk.readSnapshot(index, offset, policy.readBytes, (bytes) => {
      if (applier.restores !== restores) return;
      if (bytes instanceof Error) return ports.fail(bytes);
      reader.push(bytes, (section, piece) => {
        if (section === "sessions") restoreSession(sessions, piece);
        else callStateMachine(what, () => restore.piece(piece));
      });
      const next = offset + bytes.length;
      if (bytes.length > 0 && next < sizeBytes) return readFrom(next);
      if (next < sizeBytes || reader.pendingBytes > 0) {
        return ports.fail(truncatedError(index, next, sizeBytes));
      }
      callStateMachine(what, () => restore.done());
      applier.sessions = sessions;
      applier.applied = index;
      restored();
    });
  };
  readFrom(0);
}

function truncatedError(
  index: number,
  end: number,
  sizeBytes: number,
): RaftError {
  const message =
    `The snapshot at ${index} ends at byte ${end} of ${sizeBytes}; ` +
    "remove this member and add it again with an empty directory";
  return new RaftError("storage_failed", message);
}

/** The part of a snapshot to which a frame belongs. */
type SnapshotSection = "sessions" | "machine";

/** Prefixes a piece of a snapshot with its length and section. */
function encodeSnapshotFrame(
  section: SnapshotSection,
  piece: Uint8Array,
): Uint8Array {
  const bytes = new Uint8Array(HEADER_BYTES + piece.length);
  new DataView(bytes.buffer).setUint32(0, piece.length);
  bytes[4] = SECTIONS.indexOf(section);
  bytes.set(piece, HEADER_BYTES);
  return bytes;
}

/** Splits a byte stream into snapshot frames. */
interface SnapshotFrameReader {
  /** Adds bytes, and calls `found` for each complete frame. */
  push(
    bytes: Uint8Array,
    found: (section: SnapshotSection, piece: Uint8Array) => void,
  ): void;
  /** How many bytes of an incomplete frame are left. */
  readonly pendingBytes: number;
}

/** Makes a reader of frames. */
function createSnapshotFrameReader(): SnapshotFrameReader {
  let pending = new Uint8Array();
  return {
    push(bytes, found): void {
      let rest = concat(pending, bytes);
      while (rest.length >= HEADER_BYTES) {
        const length = new DataView(rest.buffer, rest.byteOffset).getUint32(0);
        const end = HEADER_BYTES + length;
        if (rest.length < end) break;
        const section = SECTIONS[rest[4] ?? -1];
        invariant(section !== undefined, `section ${rest[4]} is unknown`);
        found(section, rest.subarray(HEADER_BYTES, end));
        rest = rest.subarray(end);
      }
      pending = rest.slice();
    },
    get pendingBytes(): number {
      return pending.length;
    },
  };
}

function concat(first: Uint8Array, second: Uint8Array): Uint8Array {
  if (first.length === 0) return second;
  const joined = new Uint8Array(first.length + second.length);
  joined.set(first);
  joined.set(second, first.length);
  return joined;
}
