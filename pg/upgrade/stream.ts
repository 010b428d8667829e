/**
 * Brings an upgraded directory to a standby (R44). The standby links the files of its own tables, and receives only
 * what pg_upgrade has made. Files are never compared: equal rows need not have equal bytes.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { basename, dirname, join } from "node:path";
import { forEachInParallel, listNames } from "../../base/mod.ts";
import {
  BackupFormatError,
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
  segmentOf,
  totalBytesOf,
  walSegmentName,
  writePieces,
} from "../instance/mod.ts";

const MAX_OPEN_FILES = 16;
const RELATIONS_PER_FRAME = 10_000;
/** A tablespace has a directory for each major version. */
const VERSION_DIRECTORY = /^(pg_tblspc\/\d+)\/PG_[^/]+/;
/** A checkpoint record is shorter. */
const RECORD_BYTES = 1024;

/** The path of a table's or an index's first file, given any of its files that hold data; null for other files. */
export function relationOf(path: string): string | null {
  const [, number, fork] = /^(?:base|pg_tblspc)\//.test(path) && RELATION.exec(basename(path)) || [];
  return number === undefined || fork === "init" ? null : join(dirname(path), number);
}

/** pg_upgrade keeps the names of all files, except for a tablespace's directory. */
async function formerDirectory(oldDir: string, directory: string): Promise<string> {
  const [, tablespace] = VERSION_DIRECTORY.exec(directory) ?? [];
  if (tablespace === undefined) return join(oldDir, directory);
  const prefix = `PG_${await dataMajor(oldDir)}_`;
  const own = (await listNames(join(oldDir, tablespace))).find((name) => name.startsWith(prefix)) ?? prefix;
  return join(oldDir, directory.replace(VERSION_DIRECTORY, `$1/${own}`));
}

/** The relations whose first file is the same in both directories. */
export async function findLinked(oldDir: string, newDir: string, paths: readonly string[]): Promise<Set<string>> {
  const linked = new Set<string>();
  for (const [directory, firsts] of Map.groupBy(paths.filter((path) => relationOf(path) === path), dirname)) {
    const former = await formerDirectory(oldDir, directory);
    await forEachInParallel(firsts, MAX_OPEN_FILES, async (path) => {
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

/** Sends a directory that pg_upgrade has made, and that no server has started on since. */
export async function* upgradeFrames(oldDir: string, newDir: string): AsyncGenerator<Uint8Array<ArrayBuffer>> {
  const control = await readControl(newDir);
  if (!control.ok) throw new Error(`The new pg_control cannot be used, ${control.reason}`);
  const { systemId, timeline, checkpointLsn, segmentBytes } = control.value;
  const { files, ...layout } = await listBackup(newDir);
  const linked = await findLinked(oldDir, newDir, files.map(({ path }) => path));
  const sent = files.filter(({ path }) => !linked.has(relationOf(path) ?? ""));
  yield encodeBackup({
    type: "begin",
    systemId,
    major: await dataMajor(newDir) ?? 0,
    totalBytes: totalBytesOf(sent),
    ...layout,
  });
  const relations = [...linked];
  while (relations.length > 0) yield encodeBackup({ type: "links", relations: relations.splice(-RELATIONS_PER_FRAME) });

  const segments = new Set([checkpointLsn, checkpointLsn + RECORD_BYTES].map((lsn) => segmentOf(lsn, segmentBytes)));
  const wal = [...segments].map((one) => ({
    path: `pg_wal/${walSegmentName(timeline, one, segmentBytes)}`,
    bytes: Math.min(segmentBytes, checkpointLsn + RECORD_BYTES - one * segmentBytes),
  }));
  const { small = [], large = [] } = Object.groupBy(sent, ({ bytes }) => bytes <= MAX_PIECE_BYTES ? "small" : "large");
  let pieces = small.length;
  // Most files are a few pages. Reading them one by one would take longer than sending them.
  while (small.length > 0) {
    const batch = small.splice(-MAX_OPEN_FILES).map(async ({ path }) =>
      encodeBackup({ type: "piece", path, offset: 0 }, await Deno.readFile(join(newDir, path)))
    );
    yield new Uint8Array(Buffer.concat(await Promise.all(batch)));
  }
  const buffer = new Uint8Array(MAX_PIECE_BYTES);
  for (const { path, bytes } of [...wal, ...large]) {
    const before = pieces;
    for await (const { offset, data } of readPieces(newDir, path, buffer, bytes)) {
      pieces += 1;
      yield encodeBackup({ type: "piece", path, offset }, data);
    }
    if (pieces === before && !path.startsWith("pg_wal/")) throw new Error(`${path} is gone: the upgrade has gone on`);
  }
  // The directory is renamed before its server starts, so all that was read is as pg_upgrade left it.
  await Deno.stat(newDir);
  yield encodeBackup({ type: "end", label: "", pieces });
}

/** Fills `newDir` from such a stream. The caller has proven that the data in `oldDir` equals the primary's. */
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
      if (frame.type === "begin") {
        if (frame.systemId !== systemId) throw new BackupFormatError("The primary sends another database");
        // A tablespace may be in another place on each member.
        await makeDirectories(newDir, frame, ({ path }) => Deno.readLink(join(oldDir, path)));
      } else if (frame.type === "links") relations.push(...frame.relations);
      else if (frame.type === "piece") {
        pieces += 1;
        yield [frame.path, [{ ...frame, data }]];
      } else if (frame.type === "end" && frame.pieces === pieces) return;
    }
    throw new BackupFormatError("The primary's stream ended before its last frame");
  }
  await writePieces(newDir, receive(), false);
  const control = await readControl(newDir);
  if (!control.ok) throw new BackupFormatError(`The received pg_control cannot be used, ${control.reason}`);
  const own = await readControl(oldDir);
  // The linked pages stay its own, and the new pg_control says whether they are verified.
  if (!own.ok || own.value.hasChecksums !== control.value.hasChecksums) {
    throw new Error("Its data checksums are not set as on the primary");
  }
  for (const name of await listWalFiles(newDir, /^[0-9A-F]{24}$/)) {
    await Deno.truncate(join(newDir, "pg_wal", name), control.value.segmentBytes);
  }
  await linkRelations(oldDir, newDir, relations);
}

/** A standby's own maps, and its own number of segments, may differ from the primary's. So it links all that it has. */
async function linkRelations(oldDir: string, newDir: string, relations: readonly string[]): Promise<void> {
  for (const [directory, wanted] of Map.groupBy(relations, dirname)) {
    const former = await formerDirectory(oldDir, directory);
    const own = Map.groupBy(await listNames(former), (name) => relationOf(join(directory, name)));
    await forEachInParallel(wanted, MAX_OPEN_FILES, async (relation) => {
      const names = own.get(relation) ?? [];
      if (!names.includes(basename(relation))) throw new Error(`It lacks the file ${join(former, basename(relation))}`);
      for (const name of names) await Deno.link(join(former, name), join(newDir, directory, name));
    });
  }
}
