/**
 * The driver's snapshot I/O: deciding when to take one, writing it, and reading or receiving the chunks of a transfer.
 * `core/snapshots.ts` has the transfer protocol.
 *
 * @module
 */
import { invariant, present } from "../../base/mod.ts";
import {
  configurationAt,
  type Core,
  type CoreInput,
  type Index,
  type NodeId,
  type SnapshotMeta,
  termAt,
} from "../core/mod.ts";
import { DiskFullError } from "../errors.ts";
import type { DiskSnapshotWriter, DriverPorts } from "./driver_ports.ts";
import type { Applier } from "./applier.ts";

/** At this multiple of the snapshot distance, `minLogBytes` no longer applies. */
const MAX_DISTANCE_RATIO = 5;
/** Entries of this total size make a snapshot due, however few they are, because the log is in memory. */
const MAX_DISTANCE_BYTES = 16 << 20;
/** How long a full disk delays the next snapshot. */
const DISK_FULL_PAUSE_MS = 10_000;

/** When to take snapshots, and how to read them. */
export interface SnapshotPolicy {
  /** The minimum number of entries between two snapshots, unless they are large; 0 disables them. Set by `tune()`. */
  distanceEntries: number;
  /**
   * The minimum log size for a snapshot, unless `MAX_DISTANCE_RATIO` times the distance is reached. Without it, a small
   * state under heavy load would be snapshotted constantly.
   */
  readonly minLogBytes: number;
  /** The size of one read during a restore. */
  readonly readBytes: number;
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
  // This comes first, because it also applies when automatic snapshots are disabled.
  const isDamaged = snapshot?.index === unreadableIndex;
  if (isDamaged && distance > 0) return true;
  if (distanceEntries <= 0) return false;

  // A snapshot rewrites the whole state, so it is worth taking only once the log is at least as large.
  const stateBytes = snapshot?.sizeBytes ?? 0;
  const hasAppliedManyBytes = appliedBytes >= Math.max(MAX_DISTANCE_BYTES, stateBytes);
  if (hasAppliedManyBytes) return true;
  if (log.sizeBytes < stateBytes) return false;

  // Otherwise the number of entries decides. A small log is cheap to keep, so it may have more of them.
  const isLogSmall = log.sizeBytes < minLogBytes;
  const requiredDistance = isLogSmall ? distanceEntries * MAX_DISTANCE_RATIO : distanceEntries;
  return distance >= requiredDistance;
}

/** Takes this node's snapshots, reads them for other members, and receives the leader's. */
export class Snapshots {
  #isTaking = false;
  /** The index of the last snapshot that could not be read, or 0. */
  #unreadableIndex = 0;
  /** The earliest time for the next snapshot after the disk was full. */
  #notBeforeMs = 0;
  /**
   * The snapshot being received; `writer` is set once its file exists. A callback compares this object's identity to
   * detect that its transfer was discarded.
   */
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
    const { log, configurations } = this.core;
    const index = this.applier.applied;
    const hasNewEntries = index > (this.core.snapshot?.index ?? 0);
    if (this.#isTaking || this.applier.restoring || !hasNewEntries) return;
    const term = termAt(log, index);
    invariant(term !== null, `entry ${index} was compacted before its snapshot`);
    const { configuration, index: configurationIndex } = configurationAt(configurations, index);
    const { disk, observer, nowMs } = this.ports;
    const startedAtMs = nowMs();

    this.#isTaking = true;
    const frames = this.applier.frames();
    // Capture the state now, before another entry is applied.
    const first = frames.next();

    const fail = (error: Error, writer?: DiskSnapshotWriter): void => {
      frames.return();
      this.#isTaking = false;
      if (!(error instanceof DiskFullError)) return this.ports.fail(error);
      // A full disk is not fatal here: the log still has the entries, and a later snapshot may fit.
      writer?.abort();
      this.#notBeforeMs = nowMs() + DISK_FULL_PAUSE_MS;
    };
    const commit = (writer: DiskSnapshotWriter): void => {
      writer.commit((snapshot) => {
        if (snapshot instanceof Error) return fail(snapshot, writer);
        this.#isTaking = false;
        observer.snapshotTaken?.(snapshot.sizeBytes, nowMs() - startedAtMs);
        this.enqueue({ kind: "snapshot_taken", snapshot });
      });
    };
    const writeFrom = (writer: DiskSnapshotWriter, frame: IteratorResult<Uint8Array>): void => {
      if (frame.done) return commit(writer);
      writer.write(frame.value, (error) => {
        if (error) fail(error, writer);
        else writeFrom(writer, frames.next());
      });
    };
    disk.beginSnapshot({ index, term, configuration, configurationIndex }, (writer) => {
      if (writer instanceof Error) fail(writer);
      else writeFrom(writer, first);
    });
  }

  /** Reads a chunk for another member. A failure is not fatal: it makes a new snapshot due. */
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

  /** Writes a chunk from the leader. Offset 0 starts a new snapshot. */
  writeChunk(snapshot: SnapshotMeta, offset: number, data: Uint8Array): void {
    if (offset === 0) {
      this.discard();
      this.#incoming = {};
    }
    const incoming = this.#incoming;
    // The transfer was discarded, so there is no file for the rest of its chunks.
    if (!incoming) return;
    const { index } = snapshot;
    const onWritten = (error: Error | null): void => {
      if (this.#incoming !== incoming) return;
      if (!error) return this.enqueue({ kind: "chunk_written", index, nextOffset: offset + data.length });
      if (!(error instanceof DiskFullError)) return this.ports.fail(error);
      // A full disk fails only this transfer. Discarding the partial file frees its space.
      this.discard();
      this.enqueue({ kind: "chunk_failed", index });
    };
    // The core passes on one chunk at a time, so the first chunk has already set the writer.
    if (offset > 0) return incoming.writer?.write(data, onWritten);
    this.ports.disk.beginSnapshot(snapshot, (writer) => {
      if (writer instanceof Error) return onWritten(writer);
      if (this.#incoming !== incoming) return writer.abort();
      incoming.writer = writer;
      writer.write(data, onWritten);
    });
  }

  /** Abandons the snapshot being received, if any. The results of its pending writes are ignored. */
  discard(): void {
    this.#incoming?.writer?.abort();
    this.#incoming = null;
  }

  /** Makes the received snapshot durable, then restores the state machine from it. */
  install(onInstalled: (snapshot: SnapshotMeta) => void): void {
    const writer = present(this.#incoming?.writer, "a received snapshot to install");
    this.#incoming = null;
    this.applier.suspend();
    writer.commit((snapshot) => {
      if (snapshot instanceof Error) return this.ports.fail(snapshot);
      this.applier.restore(snapshot, this.policy.readBytes, () => {
        this.ports.observer.snapshotInstalled?.(snapshot.sizeBytes);
        onInstalled(snapshot);
      });
    });
  }
}
