/**
 * Exports a backup in the format of `pg_basebackup`, for use without pgraft. The result is a data directory with the
 * WAL up to the recovery target in `pg_wal`, and a `backup_manifest` that `pg_verifybackup` accepts. Exporting needs no
 * PostgreSQL binaries.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { isAbsolute, join } from "node:path";
import {
  destroyPath,
  forEachInParallel,
  formatLsn,
  listNames,
  type Lsn,
  readFully,
  readTextFileIfExists,
  syncPath,
} from "../../../base/mod.ts";
import {
  createPrivateDir,
  formatSettings,
  historyFileName,
  ownedReason,
  parameterNameOf,
  renameDurably,
  segmentOf,
  walSegmentName,
  writeDurably,
} from "../../instance/mod.ts";
import {
  createWalScanner,
  encodeWalHistory,
  type RestorePlan,
  timelineEndLsn,
  type WalHistory,
  type WalRange,
} from "../archive/mod.ts";
import { requireRestoreSpace, type UnpackDestination } from "./destination.ts";
import type { BackupManifest } from "./manifest.ts";
import { percentOf } from "./progress.ts";
import { unpackBackup } from "./unpack.ts";

const MAX_OPEN_FILES = 8;
const READ_BYTES = 256 * 1024;
/** Settings with which an adopted postgresql.conf may point to files of the original node. */
const PATH_SETTINGS = /^[ \t]*(?:data_directory|hba_file|ident_file|external_pid_file)\b/gim;
/** The exported server must not wait for standbys, write to the archive, consume subscriptions or need certificates. */
const STANDALONE_SETTINGS = {
  synchronous_standby_names: "",
  primary_conninfo: "",
  archive_mode: "off",
  max_logical_replication_workers: "0",
  ssl: "off",
};

/** The result of an export. */
export interface ExportedBackup {
  /** Its WAL ends here. */
  readonly endLsn: Lsn;
  /** The directories of the tablespaces that its WAL creates. */
  readonly newLocations: readonly string[];
}

/** The parts of a history's timelines between two positions. */
function rangesOf(history: WalHistory, fromLsn: Lsn, toLsn: Lsn): WalRange[] {
  return history.map(({ timeline, beginLsn }) => ({
    timeline,
    startLsn: Math.max(fromLsn, beginLsn),
    endLsn: Math.min(toLsn, timelineEndLsn(history, timeline)),
  })).filter(({ startLsn, endLsn }) => startLsn < endLsn);
}

/**
 * Writes the WAL up to the plan's stop, and zeros after it. A recovery target would not do: PostgreSQL fails at a time
 * that no commit follows.
 */
async function writeWal(plan: RestorePlan, destination: UnpackDestination): Promise<ExportedBackup> {
  const { backup, stretch, stop, wal } = plan;
  const { history, segmentBytes } = wal;
  const { startLsn } = backup;
  let endLsn = stop.kind === "lsn" ? stop.lsn : stretch.endLsn;
  // For a time, the WAL ends before the first later commit, but never before the backup is consistent.
  const scanner = createWalScanner(({ lsn, atMs }) => {
    if (stop.kind === "time" && atMs > stop.atMs && lsn >= startLsn) {
      endLsn = Math.min(endLsn, Math.max(lsn, backup.endLsn));
    }
  });
  const newLocations: string[] = [];
  const write = (name: string, bytes: Uint8Array): Promise<void> =>
    writeDurably(join(destination.dataDir, "pg_wal", name), bytes);

  for (let segment = segmentOf(startLsn, segmentBytes); segment * segmentBytes < endLsn; segment++) {
    const firstLsn = segment * segmentBytes;
    destination.signal.throwIfAborted();
    destination.onProgress(`Writing WAL, ${percentOf(firstLsn - startLsn, endLsn - startLsn)}`);
    await requireRestoreSpace(destination, 0);

    const { bytes, damage, endLsn: readLsn } = await wal.readUpToDamage(segment, endLsn);
    for (const { kind, lsn, text } of scanner.scan(bytes, firstLsn, readLsn)) {
      if (kind !== "create_tablespace" || text === "" || lsn < startLsn || lsn >= endLsn) continue;
      await refuseUsedLocation(text, lsn);
      newLocations.push(text);
    }

    if (damage && readLsn < endLsn) {
      if (!plan.mayEndEarly || stop.kind !== "latest" || readLsn < backup.endLsn) throw damage;
      destination.onProgress(`The WAL ends early. ${damage.message}`);
      endLsn = readLsn;
    }

    // As in PostgreSQL's own pg_wal, each timeline has a file of the segment in which it ends.
    const ranges = rangesOf(history, Math.max(startLsn, firstLsn), Math.min(endLsn, firstLsn + segmentBytes));
    for (const range of ranges.toReversed()) {
      await write(walSegmentName(range.timeline, segment, segmentBytes), bytes.fill(0, range.endLsn - firstLsn));
    }
  }

  for (const [index, { timeline, beginLsn }] of history.entries()) {
    if (index === 0 || beginLsn >= endLsn) continue;
    await write(historyFileName(timeline), encodeWalHistory(history.slice(0, index + 1)));
  }
  return { endLsn, newLocations };
}

/** Throws unless a new tablespace's directory is empty. Replay would write there, into a running node's files. */
async function refuseUsedLocation(location: string, lsn: Lsn): Promise<void> {
  if ((await listNames(location)).length === 0) return;
  throw new Error(
    `The WAL at ${formatLsn(lsn)} makes a tablespace in ${location}, where another database has its files. ` +
      "Choose a time before that or after the next backup, or export on another machine",
  );
}

/** Adapts the configuration files. `timeline` is the one to follow, or null if the WAL stays on the backup's. */
async function writeSettings(dataDir: string, timeline: number | null): Promise<void> {
  const edit = async (name: string, change: (text: string) => string): Promise<void> =>
    await writeDurably(join(dataDir, name), change(await readTextFileIfExists(join(dataDir, name)) ?? ""));
  const settings = new Map(Object.entries(STANDALONE_SETTINGS));
  if (timeline !== null) {
    // Only archive recovery follows a timeline switch. It falls back to pg_wal when restore_command fails.
    settings.set("restore_command", "false");
    settings.set("recovery_target_timeline", String(timeline));
    // A hot standby would stop wherever the primary raised a limit such as max_connections.
    settings.set("hot_standby", "off");
  }

  await edit("postgresql.conf", (text) => text.replaceAll(PATH_SETTINGS, "#$&"));
  await edit("postgresql.auto.conf", (text) => {
    const kept = text.split("\n").filter((line) => {
      const name = parameterNameOf(line);
      return name !== undefined && !settings.has(name) && ownedReason(name) === null && !name.startsWith("archive_");
    });
    return [...kept, "# Set by pgraft archive export:", formatSettings(settings)].join("\n");
  });
  if (timeline !== null) await writeDurably(join(dataDir, "recovery.signal"), "");
}

/** Makes a file durable, and returns its line in `backup_manifest`. */
async function syncAndDescribeFile(dataDir: string, path: string, buffer: Uint8Array): Promise<string> {
  using file = await Deno.open(join(dataDir, path));
  const hash = createHash("sha256");
  for (let length = buffer.length; length === buffer.length;) {
    length = await readFully(file, buffer);
    hash.update(buffer.subarray(0, length));
  }
  await file.sync();
  const { size, mtime } = await file.stat();
  return JSON.stringify({
    "Path": path,
    "Size": size,
    "Last-Modified": (mtime ?? new Date()).toISOString().replace(/T(.{8}).*/, " $1 GMT"),
    "Checksum-Algorithm": "SHA256",
    "Checksum": hash.digest("hex"),
  });
}

/** Formats `backup_manifest` in version 1, which every PostgreSQL reads. The checksum covers all but the last line. */
function formatStockManifest(files: readonly string[], ranges: readonly WalRange[]): string {
  const wal = ranges.map(({ timeline, startLsn, endLsn }) =>
    JSON.stringify({ "Timeline": timeline, "Start-LSN": formatLsn(startLsn), "End-LSN": formatLsn(endLsn) })
  );
  const list = (name: string, lines: readonly string[]): string => `"${name}": [\n${lines.join(",\n")}\n],\n`;
  const text = `{ "PostgreSQL-Backup-Manifest-Version": 1,\n${list("Files", files)}${list("WAL-Ranges", wal)}`;
  return `${text}"Manifest-Checksum": "${createHash("sha256").update(text).digest("hex")}"}\n`;
}

async function writeExport(
  plan: RestorePlan,
  manifest: BackupManifest,
  destination: UnpackDestination,
): Promise<ExportedBackup> {
  const { dataDir, signal } = destination;
  const { backup, wal: { history } } = plan;
  await unpackBackup(plan, manifest, destination);

  // Hide pg_control for now, so that PostgreSQL can't start on incomplete WAL if this process is killed.
  const control = join(dataDir, "global", "pg_control");
  await renameDurably(control, `${control}.unfinished`);
  const exported = await writeWal(plan, destination);
  const timelines = rangesOf(history, backup.startLsn, exported.endLsn).map(({ timeline }) => timeline);
  await writeSettings(dataDir, timelines.length > 1 ? Math.max(...timelines) : null);
  await renameDurably(`${control}.unfinished`, control);

  const paths = ["backup_label", ...manifest.files.map(({ path }) => path)];
  const lines: string[] = [];
  const spareBuffers: Uint8Array[] = [];
  await forEachInParallel(paths, MAX_OPEN_FILES, async (path) => {
    signal.throwIfAborted();
    destination.onProgress(`Writing the manifest, ${percentOf(lines.length, paths.length)}`);
    const buffer = spareBuffers.pop() ?? new Uint8Array(READ_BYTES);
    lines.push(await syncAndDescribeFile(dataDir, path, buffer));
    spareBuffers.push(buffer);
  });
  const folders = ["..", ...manifest.directories, ...manifest.tablespaces.map(({ path }) => path)];
  await forEachInParallel(folders, MAX_OPEN_FILES, (path) => syncPath(join(dataDir, path)));

  const ranges = rangesOf(history, backup.startLsn, backup.endLsn);
  await writeDurably(join(dataDir, "backup_manifest"), formatStockManifest(lines.sort(), ranges));
  return exported;
}

/** Relocates tablespaces, like `pg_basebackup --tablespace-mapping`. */
export function mapTablespaces(manifest: BackupManifest, mapping: ReadonlyMap<string, string>): BackupManifest {
  const known = manifest.tablespaces.map(({ location }) => location);
  const unknown = mapping.keys().find((location) => !known.includes(location));
  if (unknown !== undefined) {
    throw new Error(`The backup has no tablespace in ${unknown}. It has ${known.join(", ") || "none"}`);
  }
  const tablespaces = manifest.tablespaces.map(({ path, location }) => ({
    path,
    location: mapping.get(location) ?? location,
  }));
  return { ...manifest, tablespaces };
}

function directoriesOf({ tablespaces }: BackupManifest, dataDir: string): string[] {
  return [dataDir, ...tablespaces.map(({ location }) => location).filter((location) => isAbsolute(location))];
}

/** Throws unless the export's directories are all empty or missing, and none is inside another. Changes nothing. */
export async function checkExportDirectories(manifest: BackupManifest, dataDir: string): Promise<void> {
  const directories = directoriesOf(manifest, dataDir);
  for (const [index, path] of directories.entries()) {
    const outer = directories.find((other, otherIndex) => otherIndex !== index && `${path}/`.startsWith(`${other}/`));
    if (outer) {
      throw new Error(`The tablespaces and the data need directories of their own, but ${path} is in ${outer}`);
    }
    if ((await listNames(path)).length === 0) continue;
    throw new Error(
      index === 0
        ? `${path} is not empty: name a new directory`
        : `${path}, where the backup has a tablespace, is not empty: add --tablespace-mapping ${path}=NEW_DIRECTORY`,
    );
  }
}

/** Writes a plan's backup with its WAL and a `backup_manifest`. After a failure its directories are empty again. */
export async function exportBackup(
  plan: RestorePlan,
  manifest: BackupManifest,
  destination: UnpackDestination,
): Promise<ExportedBackup> {
  await checkExportDirectories(manifest, destination.dataDir);
  await createPrivateDir(destination.dataDir);
  try {
    return await writeExport(plan, manifest, destination);
  } catch (error) {
    for (const directory of directoriesOf(manifest, destination.dataDir)) {
      for (const name of await listNames(directory)) await destroyPath(join(directory, name), { kind: "scratch" });
    }
    throw error;
  }
}
