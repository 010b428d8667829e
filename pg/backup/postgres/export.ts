/** Writes a backup as `pg_basebackup` would, for a PostgreSQL without pgraft. */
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
  createWalScanner,
  encodeWalHistory,
  type RestorePlan,
  timelineEndLsn,
  type WalHistory,
  type WalRange,
} from "../archive/mod.ts";
import {
  formatSettings,
  historyFileName,
  makePrivate,
  ownedReason,
  parameterNameOf,
  renameDurably,
  segmentOf,
  walSegmentName,
  writeDurably,
} from "../../instance/mod.ts";
import { type BackupManifest, percentOf } from "./manifest.ts";
import { requireRestoreSpace, unpackBackup, type UnpackDestination } from "./unpack.ts";

const MAX_OPEN_FILES = 8;
const READ_BYTES = 256 * 1024;
/** An adopted postgresql.conf may name the files of the member that it came from. */
const MEMBERS_FILES = /^[ \t]*(?:data_directory|hba_file|ident_file|external_pid_file)\b/gim;
/** The copy must not wait for standbys, write to the cluster's archive, take its subscribed rows, or need certificates. */
const STANDALONE = {
  synchronous_standby_names: "",
  primary_conninfo: "",
  archive_mode: "off",
  max_logical_replication_workers: "0",
  ssl: "off",
};

/** What an export has. */
export interface ExportedBackup {
  /** Its WAL ends here. */
  readonly endLsn: Lsn;
  /** The directories of tablespaces that its WAL makes. */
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
  for (const [at, { timeline, beginLsn }] of history.entries()) {
    if (at === 0 || beginLsn >= endLsn) continue;
    await write(historyFileName(timeline), encodeWalHistory(history.slice(0, at + 1)));
  }
  return { endLsn, newLocations };
}

/** The replay of `CREATE TABLESPACE` uses the original directory, where a running member may have its files. */
async function refuseUsedLocation(location: string, lsn: Lsn): Promise<void> {
  if ((await listNames(location)).length === 0) return;
  throw new Error(
    `The WAL at ${formatLsn(lsn)} makes a tablespace in ${location}, where another database has its files. ` +
      "Choose a time before that or after the next backup, or export on another machine",
  );
}

/** `timeline` is the one to follow; null if the WAL stays on that of the backup. */
async function writeSettings(dataDir: string, timeline: number | null): Promise<void> {
  const edit = async (name: string, change: (text: string) => string): Promise<void> =>
    await writeDurably(join(dataDir, name), change(await readTextFileIfExists(join(dataDir, name)) ?? ""));
  // Only an archive recovery changes the timeline. It reads pg_wal when its command fails.
  const recovery = {
    restore_command: "false",
    recovery_target_timeline: String(timeline),
    // A hot standby stops at each limit that the primary has raised.
    hot_standby: "off",
  };
  const settings = new Map(Object.entries({ ...STANDALONE, ...timeline !== null && recovery }));
  await edit("postgresql.conf", (text) => text.replaceAll(MEMBERS_FILES, "#$&"));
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

/** All versions of PostgreSQL read version 1. Its checksum covers all lines but the last. */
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
  // If this process is killed, PostgreSQL must not start on a part of the WAL.
  const control = join(dataDir, "global", "pg_control");
  await renameDurably(control, `${control}.unfinished`);
  const exported = await writeWal(plan, destination);
  const timelines = rangesOf(history, backup.startLsn, exported.endLsn).map(({ timeline }) => timeline);
  await writeSettings(dataDir, timelines.length > 1 ? Math.max(...timelines) : null);
  await renameDurably(`${control}.unfinished`, control);
  const paths = ["backup_label", ...manifest.files.map(({ path }) => path)];
  const lines: string[] = [];
  const spare: Uint8Array[] = [];
  await forEachInParallel(paths, MAX_OPEN_FILES, async (path) => {
    signal.throwIfAborted();
    destination.onProgress(`Writing the manifest, ${percentOf(lines.length, paths.length)}`);
    const buffer = spare.pop() ?? new Uint8Array(READ_BYTES);
    lines.push(await syncAndDescribeFile(dataDir, path, buffer));
    spare.push(buffer);
  });
  const folders = ["..", ...manifest.directories, ...manifest.tablespaces.map(({ path }) => path)];
  await forEachInParallel(folders, MAX_OPEN_FILES, (path) => syncPath(join(dataDir, path)));
  const ranges = rangesOf(history, backup.startLsn, backup.endLsn);
  await writeDurably(join(dataDir, "backup_manifest"), formatStockManifest(lines.sort(), ranges));
  return exported;
}

/** Gives tablespaces the new directories that `mapping` has for their old ones. */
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

/** Throws unless all directories of an export are empty or missing, and apart. It changes nothing. */
export async function checkExportDirectories(manifest: BackupManifest, dataDir: string): Promise<void> {
  const directories = directoriesOf(manifest, dataDir);
  for (const [at, path] of directories.entries()) {
    const outer = directories.find((other, otherAt) => otherAt !== at && `${path}/`.startsWith(`${other}/`));
    if (outer) {
      throw new Error(`The tablespaces and the data need directories of their own, but ${path} is in ${outer}`);
    }
    if ((await listNames(path)).length === 0) continue;
    throw new Error(
      at === 0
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
  await makePrivate(destination.dataDir);
  try {
    return await writeExport(plan, manifest, destination);
  } catch (error) {
    for (const directory of directoriesOf(manifest, destination.dataDir)) {
      for (const name of await listNames(directory)) await destroyPath(join(directory, name), { kind: "scratch" });
    }
    throw error;
  }
}
