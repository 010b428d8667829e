/**
 * Takes a base backup with PostgreSQL's low-level API, and encodes it as frames. Completed WAL segments are interleaved
 * with the data files, so the source does not have to retain all WAL until a long clone ends.
 *
 * The frames are `begin`, any number of `piece`, and `end`. A `wait` frame is a keepalive while the backup starts or
 * stops.
 *
 * @module
 */
import { formatLsn, randomId } from "../../../base/mod.ts";
import { type ControlData, readControl } from "../host/control_file.ts";
import type { DataDir } from "../host/data_dir.ts";
import { InstanceError } from "../host/errors.ts";
import { settleWithin } from "../host/polling.ts";
import type { DedicatedConnection } from "../server/connection.ts";
import { HISTORY_FILE_NAME, listWalFiles, segmentOf, walSegmentName } from "../wal/file_names.ts";
import { startBackup, type StartedBackup } from "./backup_mode.ts";
import { type Piece, readPieces } from "./file_pieces.ts";
import { encodeBackup, MAX_PIECE_BYTES } from "./frames.ts";
import { listBackup, totalBytesOf } from "./listing.ts";

/** Starting a backup runs a checkpoint, which can take long on a slow disk. */
const CHECKPOINT_TIMEOUT_MS = 600_000;
/** The timeout of a backup's queries, except for its start and stop. */
export const STATEMENT_TIMEOUT_MS = 30_000;
const KEEPALIVE_INTERVAL_MS = 5_000;
/** After this many bytes, completed WAL segments are sent so that they can be recycled. */
const WAL_INTERVAL_BYTES = 64 * 1024 * 1024;

/** Whether the source is a standby, and the timeline it streams. One that is not streaming may have diverged. */
const SOURCE_STATE = `
select pg_catalog.pg_is_in_recovery() as standby,
  (select received_tli from pg_catalog.pg_stat_wal_receiver where status = 'streaming') as received`;

/** A sequence of encoded frames. */
export type BackupFrames = AsyncGenerator<Uint8Array<ArrayBuffer>>;

/** A started backup, with the server's pg_control as of its checkpoint. */
interface RunningBackup extends ControlData, StartedBackup {
  /** The temporary slot that retains the WAL which has not been sent yet. */
  readonly slot: string;
}

/**
 * Generates all frames of one backup. The caller must close the session, which releases the backup and its slot.
 *
 * @param isSparse Selects files to send as a hole of the same size, without their content.
 */
export async function* sendBackup(
  data: DataDir,
  session: DedicatedConnection,
  isSparse: (path: string) => boolean,
): BackupFrames {
  const backup = yield* keepAlive(beginBackup(data, session));
  const sender = new BackupSender(data, session, backup);

  const { files, ...layout } = await listBackup(data.path, data.options.secretPaths);
  yield encodeBackup({
    type: "begin",
    systemId: backup.systemId,
    major: data.options.binaries.major,
    totalBytes: totalBytesOf(files.filter(({ path }) => !isSparse(path))),
    ...layout,
  });
  for (const { path, bytes } of files) {
    if (bytes > 0 && isSparse(path)) yield sender.encodeSparseFile(path, bytes);
    else yield* sender.sendDataFile(path);
  }
  yield* sender.finish();
}

/** Sends the files of a running backup, and tracks how much of its WAL has been sent. */
class BackupSender {
  readonly #buffer = new Uint8Array(MAX_PIECE_BYTES);
  /** The first WAL segment that has not been sent. */
  #nextSegment: number;
  /** The number of `piece` frames so far, which the `end` frame reports. */
  #pieces = 0;
  /** The bytes sent since the last check for completed WAL segments. */
  #bytesSinceWal = 0;

  constructor(
    private readonly data: DataDir,
    private readonly session: DedicatedConnection,
    private readonly backup: RunningBackup,
  ) {
    this.#nextSegment = segmentOf(backup.startLsn, backup.segmentBytes);
  }

  /** Encodes only a file's last byte, from which the receiver creates a sparse file of that size. */
  encodeSparseFile(path: string, bytes: number): Uint8Array<ArrayBuffer> {
    return this.#encodePiece({ path, offset: bytes - 1, data: Uint8Array.of(0) });
  }

  /** Sends a file, and at intervals the WAL segments that the server has completed meanwhile. */
  async *sendDataFile(path: string): BackupFrames {
    for await (const frame of this.#sendFile(path)) {
      yield frame;
      if (this.#bytesSinceWal < WAL_INTERVAL_BYTES) continue;
      const currentLsn = await this.backup.walEnd(STATEMENT_TIMEOUT_MS);
      yield* this.#sendWalBefore(segmentOf(currentLsn, this.backup.segmentBytes));
    }
  }

  /** Stops the backup, and sends the remaining WAL that the copy needs to become consistent. */
  async *finish(): BackupFrames {
    const { data, backup } = this;
    const { lsn, label } = yield* keepAlive(backup.stop());
    // A standby may have switched timelines meanwhile, in which case the backup would end on the new one. A primary has
    // no minimum recovery point, so its value is 0.
    const endTimeline = (await data.control())?.minRecoveryTimeline;
    if (endTimeline && endTimeline !== backup.timeline) throw timelineMismatch(data);

    // `lsn` is exclusive: at a segment boundary, the next segment is not needed.
    const lastSegment = segmentOf(lsn - 1, backup.segmentBytes);
    yield* this.#sendWalBefore(lastSegment + 1);
    // Recovery probes timeline IDs consecutively, so also send the placeholder history files of IDs that were skipped.
    for (const name of await listWalFiles(data.path, HISTORY_FILE_NAME)) yield* this.#sendFile(`pg_wal/${name}`);
    yield encodeBackup({ type: "end", label, pieces: this.#pieces });
  }

  /** Sends the WAL segments before `endSegment`, which must be complete, and advances the slot past them. */
  async *#sendWalBefore(endSegment: number): BackupFrames {
    const { timeline, segmentBytes, slot } = this.backup;
    this.#bytesSinceWal = 0;
    if (this.#nextSegment >= endSegment) return;

    for (; this.#nextSegment < endSegment; this.#nextSegment++) {
      const name = walSegmentName(timeline, this.#nextSegment, segmentBytes);
      const piecesBefore = this.#pieces;
      yield* this.#sendFile(`pg_wal/${name}`);
      const isMissing = this.#pieces === piecesBefore;
      if (isMissing) {
        throw new InstanceError(
          "command_failed",
          `WAL segment ${name} in "${this.data.path}" has already been removed: the WAL written during the clone ` +
            "exceeded max_slot_wal_keep_size. Increase that parameter, or install pg_basebackup",
        );
      }
    }
    await this.session.run(
      "select pg_catalog.pg_replication_slot_advance($1, $2::pg_catalog.pg_lsn)",
      [slot, formatLsn(endSegment * segmentBytes)],
      STATEMENT_TIMEOUT_MS,
    );
  }

  /**
   * Sends a file in pieces, or nothing if it is gone. A data file may be dropped meanwhile, as WAL replay will show.
   */
  async *#sendFile(path: string): BackupFrames {
    for await (const piece of readPieces(this.data.path, path, this.#buffer)) {
      yield this.#encodePiece(piece);
      this.#bytesSinceWal += piece.data.length;
    }
  }

  #encodePiece({ path, offset, data }: Piece): Uint8Array<ArrayBuffer> {
    this.#pieces += 1;
    return encodeBackup({ type: "piece", path, offset }, data);
  }
}

/** Checks that this server is a primary or a streaming standby, and starts the backup. */
async function beginBackup(
  data: DataDir,
  session: DedicatedConnection,
): Promise<RunningBackup> {
  const [source] = await session.run<{ standby: boolean; received: number | null }>(
    SOURCE_STATE,
    [],
    STATEMENT_TIMEOUT_MS,
  );
  const isPrimary = source?.standby === false;
  const streamedTimeline = source?.received ?? null;
  if (!isPrimary && streamedTimeline === null) {
    throw new InstanceError(
      "query_failed",
      "The source node is neither a primary nor a streaming standby. Clone from the primary",
    );
  }

  // The slot is temporary and reserves WAL at once. It is created first, so that it retains all of the backup's WAL.
  const slot = `pgraft_backup_${randomId()}`;
  await session.run(
    "select pg_catalog.pg_create_physical_replication_slot($1, true, true)",
    [slot],
    STATEMENT_TIMEOUT_MS,
  );
  const backup = await startBackup(session, data.options.binaries.major, "pgraft", CHECKPOINT_TIMEOUT_MS);
  const control = await readControl(data.path);
  if (!control.ok) {
    throw new InstanceError(
      "unreadable_data",
      `Invalid pg_control in "${data.path}": ${control.reason}. Check the disk`,
    );
  }
  // WAL segments are read from the checkpoint's timeline only, so a standby must still be streaming that one.
  if (streamedTimeline !== null && streamedTimeline !== control.value.timeline) throw timelineMismatch(data);
  return { ...control.value, ...backup, slot };
}

/** Sends keepalives until `work` settles, and returns its result. */
async function* keepAlive<T>(work: Promise<T>): AsyncGenerator<Uint8Array<ArrayBuffer>, T> {
  while (!await settleWithin(KEEPALIVE_INTERVAL_MS, work)) yield encodeBackup({ type: "wait" });
  return await work;
}

/** The error for a backup whose WAL would span two timelines. */
function timelineMismatch({ path }: DataDir): InstanceError {
  return new InstanceError(
    "command_failed",
    `The standby in "${path}" has switched timelines since its last checkpoint. Clone from the ` +
      "primary, or try again later",
  );
}
