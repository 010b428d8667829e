/**
 * The read-only phase of opening a store. It reads and validates the whole directory, so that a corrupt or foreign
 * store is refused before `open.ts` repairs anything.
 *
 * @module
 */
import { listNames, nullIfSystemError } from "../../base/mod.ts";
import type { LogIdentity } from "../ports.ts";
import { CorruptLogError, ForeignStoreError } from "./errors.ts";
import { type FileSystem, readStoreFile } from "./file_system.ts";
import { type RecoveredLog, recoverSegments, type SegmentBytes } from "./recovery.ts";
import { inspectSegmentHeader, logSegmentName, SEGMENT_HEADER_BYTES, segmentSequence } from "./segment_header.ts";
import { type SnapshotFile, snapshotName } from "./snapshot_file.ts";
import { findSnapshots, type SnapshotStore } from "./snapshot_store.ts";

/** The location and settings of a store. */
export interface StoreSettings {
  readonly directory: string;
  readonly files: FileSystem;
  readonly segmentBytes: number;
  readonly warn: (message: string) => void;
}

/** The directory's content at startup, before any repair. */
export interface StoreScan {
  readonly identity: LogIdentity;
  /** Null in a new store. */
  readonly log: RecoveredLog | null;
  readonly segments: readonly SegmentBytes[];
  readonly snapshots: SnapshotStore;
  /** Whether the log matches the newest snapshot, or must be reset to it. */
  readonly logAction: "keep" | "reset";
}

/** Reads the log and the snapshots, and checks that they belong to this node and to each other. */
export async function scanStore(settings: StoreSettings, identity: LogIdentity): Promise<StoreScan> {
  const { directory, files, warn } = settings;
  const segments = await readSegments(settings);
  const log = recoverSegments(segments);
  if (log !== null) requireOwner(directory, log.identity, identity);
  const snapshots = await findSnapshots(files, directory, identity.clusterId, warn);
  const snapshot = snapshots.complete[0] ?? null;
  const damaged = snapshots.damaged[0];
  if (log === null) {
    const isNewStore = snapshot === null && damaged === undefined;
    if (isNewStore) return { identity, log, segments, snapshots, logAction: "keep" };
    // The log holds the term and the vote. A node that started from a snapshot alone could vote twice.
    const missing = `${directory}/${logSegmentName(1)}`;
    const what = "there are snapshots, but the log is missing";
    throw new CorruptLogError(missing, 0, what);
  }
  const logAction = reconcileSnapshot(settings, log, snapshot, damaged);
  return { identity: log.identity, log, segments, snapshots, logAction };
}

/** Reads all segment files into memory, oldest first. */
async function readSegments(settings: StoreSettings): Promise<SegmentBytes[]> {
  const { directory, files } = settings;
  const segments: SegmentBytes[] = [];
  for (const name of (await files.list()).sort()) {
    const sequence = segmentSequence(name);
    if (sequence === null) continue;
    const bytes = await readStoreFile(files, name);
    segments.push({ name: `${directory}/${name}`, sequence, bytes });
  }
  return segments;
}

/**
 * Decides whether the log matches the newest intact snapshot, or must be reset after an interrupted installation.
 *
 * @param damaged The error of a newer snapshot that was skipped. It is thrown if the log depends on that snapshot.
 */
function reconcileSnapshot(
  settings: StoreSettings,
  log: RecoveredLog,
  snapshot: SnapshotFile | null,
  damaged: CorruptLogError | undefined,
): "keep" | "reset" {
  const { base } = log;
  // Having no snapshot is like having an empty one at index 0, which matches any log that was never compacted.
  const { index, term } = snapshot?.meta ?? { index: 0, term: 0 };
  if (base.index > index) {
    // The log was compacted beyond the newest usable snapshot, so the entries between them are lost.
    if (damaged !== undefined) throw damaged;
    const missing = snapshotName(base.index, base.term);
    const what = `the log begins after entry ${base.index}, but no snapshot covers that entry`;
    throw new CorruptLogError(`${settings.directory}/${missing}`, 0, what);
  }

  const termInLog = termAt(log, index);
  if (termInLog === term) return "keep";
  // An installation commits the snapshot first, and resets the log second. A crash may have come in between.
  if (log.hardState.commit < index) return "reset";
  // The snapshot contradicts a committed entry, which no crash explains.
  const path = `${settings.directory}/${snapshotName(index, term)}`;
  const what = `entry ${index} was committed with term ${termInLog} in the log`;
  throw new CorruptLogError(path, 0, what);
}

/** Returns the term at `index`, or null if the log does not reach it. */
function termAt({ base, entries }: RecoveredLog, index: number): number | null {
  if (index === base.index) return base.term;
  return entries[index - base.index - 1]?.term ?? null;
}

/**
 * Checks whose log a directory holds, without opening or changing it.
 *
 * @throws {ForeignStoreError} If it is another cluster's or another node's.
 */
export async function refuseForeignStore(directory: string, expected: Omit<LogIdentity, "incarnation">): Promise<void> {
  // If the directory is unreadable, opening the store reports that.
  const names = await listNames(directory).catch(nullIfSystemError);
  const name = names?.find((candidate) => segmentSequence(candidate) !== null);
  if (name === undefined) return;
  using file = await Deno.open(`${directory}/${name}`);
  const bytes = new Uint8Array(SEGMENT_HEADER_BYTES);
  // A short read leaves an invalid header, which passes here. That is safe, because `scanStore` checks the owner again.
  await file.read(bytes);
  const inspection = inspectSegmentHeader(bytes, `${directory}/${name}`);
  if (inspection.state === "header") requireOwner(directory, inspection.header.identity, expected);
}

function requireOwner(directory: string, actual: LogIdentity, expected: Omit<LogIdentity, "incarnation">): void {
  if (actual.clusterId === expected.clusterId && actual.nodeId === expected.nodeId) return;
  throw new ForeignStoreError(
    `Directory "${directory}" belongs to node ${actual.nodeId} of cluster ` +
      `"${actual.clusterId}", not to node ${expected.nodeId} of cluster ` +
      `"${expected.clusterId}": choose another directory`,
  );
}
