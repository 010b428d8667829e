/**
 * Transfers an upgraded data directory from the primary to a standby. The standby hard-links its own relation
 * files, and receives only the files that pg_upgrade created. Files are never compared, because equal rows need not
 * have equal bytes. These are the frames:
 *
 * ```text
 * begin    the system identifier and the directory layout
 * links*   the relations that the standby must link from its old directory
 * piece*   the contents of all other files, and the WAL of the last checkpoint
 * end      the number of pieces, by which the standby detects an incomplete stream
 * ```
 *
 * See R44 in docs/internals/rules.md for the whole procedure.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { join } from "node:path";
import {
  type BackupFile,
  BackupFormatError,
  type BackupListing,
  type ControlData,
  decodeDataFrames,
  encodeDataFrame,
  type FilePieces,
  listWalFiles,
  makeDirectories,
  readControl,
  readPieces,
  type RelationList,
  SEGMENT_FILE_NAME,
  segmentOf,
  walSegmentName,
  writePieces,
} from "../instance/mod.ts";
import { MAX_OPEN_FILES } from "./relation_links.ts";
import { runInThread } from "./threads.ts";

/** How many bytes of a file a piece holds at most. */
const MAX_PIECE_BYTES = 256 * 1024;
/** An upper bound on the size of a checkpoint record. */
const MAX_CHECKPOINT_BYTES = 1024;

/** The header of a frame. Only a `piece` has data, and an empty one creates an empty file. */
export type UpgradeMessage =
  | Omit<BackupListing, "files"> & { readonly type: "begin"; readonly systemId: string }
  | { readonly type: "links"; readonly relations: RelationList }
  | { readonly type: "piece"; readonly path: string; readonly offset: number }
  | { readonly type: "end"; readonly pieces: number };

const encodeMessage = encodeDataFrame<UpgradeMessage>;

/** Streams a directory that pg_upgrade has created. No server may have started in it since. */
export async function* upgradeFrames(oldDir: string, newDir: string): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const control = await readControl(newDir);
  if (!control.ok) throw new Error(`Could not read the new pg_control: ${control.reason}`);

  const { files: filesToSend, linked, ...layout } = await runInThread("listTransfer", { oldDir, newDir });
  yield encodeMessage({ type: "begin", systemId: control.value.systemId, ...layout });
  for (const relations of linked) yield encodeMessage({ type: "links", relations });

  const small = filesToSend.filter(({ bytes }) => bytes <= MAX_PIECE_BYTES);
  const large = filesToSend.filter(({ bytes }) => bytes > MAX_PIECE_BYTES);
  let pieces = small.length;
  // Most files are a few pages. Reading them one by one would take longer than sending them.
  while (small.length > 0) {
    const batch = small.splice(-MAX_OPEN_FILES).map(async ({ path }) =>
      encodeMessage({ type: "piece", path, offset: 0 }, await Deno.readFile(join(newDir, path)))
    );
    yield new Uint8Array(Buffer.concat(await Promise.all(batch)));
  }

  // Large files and WAL are sent piece by piece.
  const buffer = new Uint8Array(MAX_PIECE_BYTES);
  for (const { path, bytes } of [...checkpointSegments(control.value), ...large]) {
    const piecesBefore = pieces;
    for await (const { offset, data } of readPieces(newDir, path, buffer, bytes)) {
      pieces += 1;
      yield encodeMessage({ type: "piece", path, offset }, data);
    }
    // The segment after the checkpoint's need not exist, but every listed file must.
    const isMissing = pieces === piecesBefore;
    if (isMissing && !path.startsWith("pg_wal/")) {
      throw new Error(`${path} no longer exists, because the upgrade has left this stage`);
    }
  }

  // Check that the directory still exists. It is renamed before its server starts, so this proves that no file was
  // modified while it was read.
  await Deno.stat(newDir);
  yield encodeMessage({ type: "end", pieces });
}

/** The one or two WAL segments that may hold the last checkpoint record, each cut off after that record. */
function checkpointSegments({ timeline, checkpointLsn, segmentBytes }: ControlData): BackupFile[] {
  const endLsn = checkpointLsn + MAX_CHECKPOINT_BYTES;
  const segments = new Set([segmentOf(checkpointLsn, segmentBytes), segmentOf(endLsn, segmentBytes)]);
  return Array.from(segments, (segment) => ({
    path: `pg_wal/${walSegmentName(timeline, segment, segmentBytes)}`,
    bytes: Math.min(segmentBytes, endLsn - segment * segmentBytes),
  }));
}

/**
 * Builds `newDir` from {@linkcode upgradeFrames}. The caller must have checked that `oldDir` was shut down cleanly at
 * the primary's shutdown checkpoint, so that both have the same rows.
 */
export async function receiveUpgrade(
  oldDir: string,
  newDir: string,
  systemId: string,
  bytes: AsyncIterable<Uint8Array>,
): Promise<void> {
  // Filled by `receive()`, and complete only once `writePieces()` has consumed the stream.
  const linked: RelationList[] = [];
  async function* receive(): AsyncGenerator<FilePieces> {
    let pieces = 0;
    for await (const { header: frame, data } of decodeDataFrames<UpgradeMessage>(bytes)) {
      switch (frame.type) {
        case "begin":
          if (frame.systemId !== systemId) {
            throw new BackupFormatError("The primary sent data with an unexpected system identifier");
          }
          // A tablespace may have a different location on each node.
          await makeDirectories(newDir, frame, ({ path }) => Deno.readLink(join(oldDir, path)));
          break;
        case "links":
          linked.push(frame.relations);
          break;
        case "piece":
          pieces += 1;
          yield [frame.path, [{ ...frame, data }]];
          break;
        case "end":
          // With a wrong count the stream is incomplete, and runs into the error below.
          if (frame.pieces === pieces) return;
          break;
      }
    }
    throw new BackupFormatError("The transfer from the primary ended prematurely");
  }

  // The caller syncs the entire file system afterwards.
  await writePieces(newDir, receive(), { isDurable: false });
  const control = await readControl(newDir);
  if (!control.ok) throw new BackupFormatError(`Could not read the received pg_control: ${control.reason}`);

  const oldControl = await readControl(oldDir);
  // The standby keeps its own pages, but the primary's pg_control now decides whether their checksums are verified.
  if (!oldControl.ok || oldControl.value.hasChecksums !== control.value.hasChecksums) {
    throw new Error("The standby's data checksum setting does not match the primary's");
  }

  // Pad the segments, which were cut off after the checkpoint, to their full size.
  for (const name of await listWalFiles(newDir, SEGMENT_FILE_NAME)) {
    await Deno.truncate(join(newDir, "pg_wal", name), control.value.segmentBytes);
  }
  await runInThread("linkRelations", { oldDir, newDir, linked });
}
