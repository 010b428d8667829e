/**
 * Transfers an upgraded data directory from the primary to a standby (R44). The standby hard-links its own relation
 * files, and receives only the files that pg_upgrade created. Files are never compared, because equal rows need not
 * have equal bytes. The frames are those of a clone's backup stream.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { basename, dirname, join } from "node:path";
import { forEachInParallel, listNames } from "../../base/mod.ts";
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
  RELATION,
  SEGMENT_FILE_NAME,
  segmentOf,
  totalBytesOf,
  walSegmentName,
  writePieces,
} from "../instance/mod.ts";

const MAX_OPEN_FILES = 16;
const RELATIONS_PER_FRAME = 10_000;
/** A tablespace has a directory for each major version. */
const VERSION_DIRECTORY = /^(pg_tblspc\/\d+)\/PG_[^/]+/;
/** An upper bound on the size of a checkpoint record. */
const RECORD_BYTES = 1024;

/** The path of a table's or an index's first file, given any of its files that hold data; null for other files. */
export function relationOf(path: string): string | null {
  if (!/^(?:base|pg_tblspc)\//.test(path)) return null;
  const [, filenode, fork] = RELATION.exec(basename(path)) ?? [];
  if (filenode === undefined || fork === "init") return null;
  return join(dirname(path), filenode);
}

/** Maps a subdirectory of the new data directory to the old one. Only a tablespace's version directory differs. */
async function formerDirectory(oldDir: string, directory: string): Promise<string> {
  const [, tablespace] = VERSION_DIRECTORY.exec(directory) ?? [];
  if (tablespace === undefined) return join(oldDir, directory);
  const prefix = `PG_${await dataMajor(oldDir)}_`;
  const oldVersion = (await listNames(join(oldDir, tablespace))).find((name) => name.startsWith(prefix)) ?? prefix;
  return join(oldDir, directory.replace(VERSION_DIRECTORY, `$1/${oldVersion}`));
}

/** Returns the relations among `paths` that pg_upgrade has hard-linked from the old directory. */
export async function findLinked(oldDir: string, newDir: string, paths: readonly string[]): Promise<Set<string>> {
  const linked = new Set<string>();
  const relations = paths.filter((path) => relationOf(path) === path);
  for (const [directory, candidates] of Map.groupBy(relations, dirname)) {
    const former = await formerDirectory(oldDir, directory);
    await forEachInParallel(candidates, MAX_OPEN_FILES, async (path) => {
      const { nlink, ino } = await Deno.stat(join(newDir, path));
      if (nlink === 1) return;
      if ((await Deno.stat(join(former, basename(path)))).ino !== ino) {
        throw new Error(`pg_upgrade has linked another file as ${path}`);
      }
      linked.add(path);
    });
  }
  return linked;
}

/** Streams a directory that pg_upgrade has created. No server may have started in it since. */
export async function* upgradeFrames(oldDir: string, newDir: string): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const control = await readControl(newDir);
  if (!control.ok) throw new Error(`The new pg_control cannot be used, ${control.reason}`);

  const { files, ...layout } = await listBackup(newDir);
  const linked = await findLinked(oldDir, newDir, files.map(({ path }) => path));
  const sent = files.filter(({ path }) => !linked.has(relationOf(path) ?? ""));
  yield encodeBackup({
    type: "begin",
    systemId: control.value.systemId,
    major: await dataMajor(newDir) ?? 0,
    totalBytes: totalBytesOf(sent),
    ...layout,
  });
  const relations = [...linked];
  while (relations.length > 0) yield encodeBackup({ type: "links", relations: relations.splice(-RELATIONS_PER_FRAME) });

  const { small = [], large = [] } = Object.groupBy(sent, ({ bytes }) => bytes <= MAX_PIECE_BYTES ? "small" : "large");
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
    const before = pieces;
    for await (const { offset, data } of readPieces(newDir, path, buffer, bytes)) {
      pieces += 1;
      yield encodeBackup({ type: "piece", path, offset }, data);
    }
    if (pieces === before && !path.startsWith("pg_wal/")) throw new Error(`${path} is gone: the upgrade has gone on`);
  }

  // Check that the directory still exists. It is renamed before its server starts, so this proves that no file was
  // modified while it was read.
  await Deno.stat(newDir);
  yield encodeBackup({ type: "end", label: "", pieces });
}

/** The one or two WAL segments that may hold the last checkpoint record, each cut off after that record. */
function checkpointSegments({ timeline, checkpointLsn, segmentBytes }: ControlData): BackupFile[] {
  const endLsn = checkpointLsn + RECORD_BYTES;
  const segments = new Set([segmentOf(checkpointLsn, segmentBytes), segmentOf(endLsn, segmentBytes)]);
  return Array.from(segments, (segment) => ({
    path: `pg_wal/${walSegmentName(timeline, segment, segmentBytes)}`,
    bytes: Math.min(segmentBytes, endLsn - segment * segmentBytes),
  }));
}

/** Builds `newDir` from {@linkcode upgradeFrames}. The caller must have proven that `oldDir` has the primary's rows. */
export async function receiveUpgrade(
  oldDir: string,
  newDir: string,
  systemId: string,
  bytes: AsyncIterable<Uint8Array>,
): Promise<void> {
  const relations: string[] = [];
  async function* receive(): AsyncGenerator<FilePieces> {
    let pieces = 0;
    for await (const { frame, data } of decodeBackup(bytes)) {
      switch (frame.type) {
        case "begin":
          if (frame.systemId !== systemId) throw new BackupFormatError("The primary sends another database");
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
          if (frame.pieces === pieces) return;
          break;
      }
    }
    throw new BackupFormatError("The primary's stream ended before its last frame");
  }

  // The caller syncs the entire file system afterwards.
  await writePieces(newDir, receive(), { isDurable: false });
  const control = await readControl(newDir);
  if (!control.ok) throw new BackupFormatError(`The received pg_control cannot be used, ${control.reason}`);

  const oldControl = await readControl(oldDir);
  // The standby keeps its own pages, but the primary's pg_control now decides whether their checksums are verified.
  if (!oldControl.ok || oldControl.value.hasChecksums !== control.value.hasChecksums) {
    throw new Error("Its data checksums are not set as on the primary");
  }

  // Pad the segments, which were cut off after the checkpoint, to their full size.
  for (const name of await listWalFiles(newDir, SEGMENT_FILE_NAME)) {
    await Deno.truncate(join(newDir, "pg_wal", name), control.value.segmentBytes);
  }
  await linkRelations(oldDir, newDir, relations);
}

/**
 * Hard-links every local file of the relations. A standby's free space maps, visibility maps and number of segment
 * files may differ from the primary's.
 */
async function linkRelations(oldDir: string, newDir: string, relations: readonly string[]): Promise<void> {
  for (const [directory, wanted] of Map.groupBy(relations, dirname)) {
    const former = await formerDirectory(oldDir, directory);
    const filesByRelation = Map.groupBy(await listNames(former), (name) => relationOf(join(directory, name)));
    await forEachInParallel(wanted, MAX_OPEN_FILES, async (relation) => {
      const names = filesByRelation.get(relation) ?? [];
      if (!names.includes(basename(relation))) throw new Error(`It lacks the file ${join(former, basename(relation))}`);
      for (const name of names) await Deno.link(join(former, name), join(newDir, directory, name));
    });
  }
}
