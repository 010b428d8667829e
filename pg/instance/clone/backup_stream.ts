/**
 * The sending side of a clone between agents, used when pg_basebackup is missing or a tablespace must be relocated.
 *
 * It takes a base backup with PostgreSQL's low-level API. Completed WAL segments are interleaved with the data files,
 * so the source does not have to retain all WAL until a long clone ends.
 *
 * @module
 */
import { formatLsn, messageOf, randomId, type Timer } from "../../../base/mod.ts";
import { type ControlData, readControl } from "../host/control_file.ts";
import type { DataDir } from "../host/data_dir.ts";
import { InstanceError } from "../host/errors.ts";
import { CLOCK, settleWithin } from "../host/polling.ts";
import type { Connections, DedicatedConnection } from "../server/connection.ts";
import { HISTORY_FILE_NAME, listWalFiles, segmentOf, walSegmentName } from "../wal/file_names.ts";
import { readPieces, startBackup, type StartedBackup } from "./file_pieces.ts";
import { encodeBackup, MAX_PIECE_BYTES } from "./frames.ts";
import { listBackup, totalBytesOf } from "./listing.ts";

/** Starting a backup runs a checkpoint, which can take long on a slow disk. */
const CHECKPOINT_TIMEOUT_MS = 600_000;
const STATEMENT_TIMEOUT_MS = 30_000;
/** The keepalive interval. */
const KEEPALIVE_INTERVAL_MS = 5_000;
/** After this many bytes, completed WAL segments are sent so that they can be recycled. */
const WAL_INTERVAL_BYTES = 64 * 1024 * 1024;
/** A receiver that reads nothing for this long is considered down. */
const READER_TIMEOUT_MS = 60_000;

/** Whether the source is a standby, and the timeline it streams. One that is not streaming may have diverged. */
const SOURCE_STATE = `
select pg_catalog.pg_is_in_recovery() as standby,
  (select received_tli from pg_catalog.pg_stat_wal_receiver where status = 'streaming') as received`;

type Frames = AsyncGenerator<Uint8Array<ArrayBuffer>>;

/**
 * Streams a base backup for another node. One session stays open throughout, and its end cleans up. A streaming standby
 * is a valid source: it has the WAL up to the minimum recovery point in pg_control, which is sent last.
 */
export function streamBackup(data: DataDir, connections: Connections): ReadableStream<Uint8Array<ArrayBuffer>> {
  const frames = backupFrames(data, connections);
  let timer: Timer | null = null;
  const end = async (): Promise<void> => {
    timer?.cancel();
    await frames.return(undefined);
  };
  return new ReadableStream({
    pull: async (controller) => {
      timer?.cancel();
      const { done, value } = await frames.next();
      if (done) return controller.close();
      controller.enqueue(value);
      timer = CLOCK.after(READER_TIMEOUT_MS, () => {
        data.options.log(
          "warning",
          `A copy for another node was given up: nobody has read for ${READER_TIMEOUT_MS} ms`,
        );
        // The receiver detects the missing end frame.
        controller.close();
        // deno-lint-ignore house/owned-work -- The reader owned this stream, and is gone.
        end().catch((error) => data.options.log("debug", messageOf(error)));
      });
    },
    cancel: end,
  });
}

/**
 * Generates the frames of a base backup. Any error is logged and sent to the receiver as a `failed` frame.
 *
 * @param isSparse Selects files to send as a hole of the same size, without their content.
 */
export async function* backupFrames(
  data: DataDir,
  connections: Connections,
  isSparse = (_path: string) => false,
): Frames {
  let session: DedicatedConnection | null = null;
  try {
    // The session may be idle for the entire backup. The agent's sessions have no idle timeout.
    session = await connections.open({ timeoutMs: STATEMENT_TIMEOUT_MS });
    yield* sendBackup(data, session, isSparse);
  } catch (error) {
    const why = messageOf(error);
    data.options.log("warning", `A copy for another node failed: ${why}`);
    yield encodeBackup({ type: "failed", why });
  } finally {
    // The server ends a backup and drops its slot with the session that began it.
    await session?.end();
  }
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
    `The standby in "${path}" follows another timeline than its last checkpoint is on: clone from the primary, or later`,
  );
}

/** Starts the backup. The temporary slot retains its WAL. */
async function beginBackup(
  data: DataDir,
  session: DedicatedConnection,
  slot: string,
): Promise<ControlData & StartedBackup> {
  const [source] = await session.run<{ standby: boolean; received: number | null }>(
    SOURCE_STATE,
    [],
    STATEMENT_TIMEOUT_MS,
  );
  const received = source?.received ?? null;
  if (source?.standby !== false && received === null) {
    throw new InstanceError(
      "query_failed",
      "This node is no primary, and streams from none: clone from the one that is",
    );
  }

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
      `The pg_control of "${data.path}" cannot be used, ${control.reason}: check the disk`,
    );
  }
  if (received !== null && received !== control.value.timeline) throw timelineMismatch(data);
  return { ...control.value, ...backup };
}

async function* sendBackup(data: DataDir, session: DedicatedConnection, isSparse: (path: string) => boolean): Frames {
  const { major } = data.options.binaries;
  const slot = `pgraft_backup_${randomId()}`;
  const { systemId, segmentBytes, timeline, startLsn, walEnd, stop } = yield* keepAlive(
    beginBackup(data, session, slot),
  );
  let nextSegment = segmentOf(startLsn, segmentBytes);
  let pieces = 0;
  let bytesSinceWal = 0;
  const buffer = new Uint8Array(MAX_PIECE_BYTES);

  async function* sendFile(path: string): Frames {
    for await (const piece of readPieces(data.path, path, buffer)) {
      yield encodeBackup({ type: "piece", path, offset: piece.offset }, piece.data);
      pieces += 1;
      bytesSinceWal += piece.data.length;
    }
  }

  /** Sends the WAL segments before `endSegment`, which must be complete, and advances the slot. */
  async function* sendWal(endSegment: number): Frames {
    bytesSinceWal = 0;
    if (nextSegment >= endSegment) return;
    for (; nextSegment < endSegment; nextSegment++) {
      const name = walSegmentName(timeline, nextSegment, segmentBytes);
      const before = pieces;
      yield* sendFile(`pg_wal/${name}`);
      if (pieces > before) continue;
      throw new InstanceError(
        "command_failed",
        `The log's file ${name} in "${data.path}" is gone, since more log was written during the copy than max_slot_wal_keep_size allows: raise it, or install pg_basebackup`,
      );
    }

    await session.run("select pg_catalog.pg_replication_slot_advance($1, $2::pg_catalog.pg_lsn)", [
      slot,
      formatLsn(endSegment * segmentBytes),
    ], STATEMENT_TIMEOUT_MS);
  }

  const { files, ...layout } = await listBackup(data.path);
  yield encodeBackup({
    type: "begin",
    systemId,
    major,
    totalBytes: totalBytesOf(files.filter(({ path }) => !isSparse(path))),
    ...layout,
  });
  for (const { path, bytes } of files) {
    if (bytes > 0 && isSparse(path)) {
      // Writing only the last byte creates a sparse file.
      yield encodeBackup({ type: "piece", path, offset: bytes - 1 }, Uint8Array.of(0));
      pieces += 1;
      continue;
    }

    for await (const piece of sendFile(path)) {
      yield piece;
      if (bytesSinceWal < WAL_INTERVAL_BYTES) continue;
      const currentLsn = await walEnd(STATEMENT_TIMEOUT_MS);
      yield* sendWal(segmentOf(currentLsn, segmentBytes));
    }
  }

  const { lsn, label } = yield* keepAlive(stop());
  // A standby may have switched timelines meanwhile, in which case the backup would end on the new one.
  const endTimeline = (await data.control())?.minRecoveryTimeline;
  if (endTimeline && endTimeline !== timeline) throw timelineMismatch(data);

  // The remaining WAL that the copy needs to become consistent.
  yield* sendWal(segmentOf(lsn - 1, segmentBytes) + 1);
  // Send all history files, including fillers (R17), because recovery probes timeline numbers consecutively.
  for (const name of await listWalFiles(data.path, HISTORY_FILE_NAME)) yield* sendFile(`pg_wal/${name}`);
  yield encodeBackup({ type: "end", label, pieces });
}
