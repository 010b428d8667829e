/**
 * Transfers an upgraded data directory from the primary to a standby. The standby hard-links its own relation
 * files, and receives only the files that pg_upgrade created. Files are never compared, because equal rows need not
 * have equal bytes. The frames are those of a clone's backup stream.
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
  type ControlData,
  dataMajor,
  decodeBackup,
  encodeBackup,
  type FilePieces,
  listBackup,
  listWalFiles,
  makeDirectories,
  MAX_PIECE_BYTES,
  readControl,
  readPieces,
  SEGMENT_FILE_NAME,
  segmentOf,
  totalBytesOf,
  walSegmentName,
  writePieces,
} from "../instance/mod.ts";
import { findLinked, linkRelations, MAX_OPEN_FILES, relationOf } from "./relation_links.ts";

const RELATIONS_PER_FRAME = 10_000;
/** An upper bound on the size of a checkpoint record. */
const MAX_CHECKPOINT_BYTES = 1024;

/** Streams a directory that pg_upgrade has created. No server may have started in it since. */
export async function* upgradeFrames(oldDir: string, newDir: string): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const control = await readControl(newDir);
  if (!control.ok) throw new Error(`Could not read the new pg_control: ${control.reason}`);

  const { files, ...layout } = await listBackup(newDir);
  const linked = await findLinked(oldDir, newDir, files.map(({ path }) => path));
  const filesToSend = files.filter(({ path }) => {
    const relation = relationOf(path);
    return relation === null || !linked.has(relation);
  });
  yield encodeBackup({
    type: "begin",
    systemId: control.value.systemId,
    // The frame format requires this field, but `receiveUpgrade()` does not read it.
    major: await dataMajor(newDir) ?? 0,
    totalBytes: totalBytesOf(filesToSend),
    ...layout,
  });
  const relations = [...linked];
  while (relations.length > 0) yield encodeBackup({ type: "links", relations: relations.splice(-RELATIONS_PER_FRAME) });

  const small = filesToSend.filter(({ bytes }) => bytes <= MAX_PIECE_BYTES);
  const large = filesToSend.filter(({ bytes }) => bytes > MAX_PIECE_BYTES);
  let pieces = small.length;
  // Most files are a few pages. Reading them one by one would take longer than sending them.
  while (small.length > 0) {
    const batch = small.splice(-MAX_OPEN_FILES).map(async ({ path }) =>
      encodeBackup({ type: "piece", path, offset: 0 }, await Deno.readFile(join(newDir, path)))
    );
    yield new Uint8Array(Buffer.concat(await Promise.all(batch)));
  }

  // Large files and WAL are sent piece by piece.
  const buffer = new Uint8Array(MAX_PIECE_BYTES);
  for (const { path, bytes } of [...checkpointSegments(control.value), ...large]) {
    const piecesBefore = pieces;
    for await (const { offset, data } of readPieces(newDir, path, buffer, bytes)) {
      pieces += 1;
      yield encodeBackup({ type: "piece", path, offset }, data);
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
  yield encodeBackup({ type: "end", label: "", pieces });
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
  const relations: string[] = [];
  async function* receive(): AsyncGenerator<FilePieces> {
    let pieces = 0;
    for await (const { frame, data } of decodeBackup(bytes)) {
      switch (frame.type) {
        case "begin":
          if (frame.systemId !== systemId) {
            throw new BackupFormatError("The primary sent data with an unexpected system identifier");
          }
          // A tablespace may have a different location on each node.
          await makeDirectories(newDir, frame, ({ path }) => Deno.readLink(join(oldDir, path)));
          break;
        case "links":
          relations.push(...frame.relations);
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
  await linkRelations(oldDir, newDir, relations);
}
