/**
 * Writes the `backup_manifest` of an export, in PostgreSQL's format, which `pg_verifybackup` checks.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { join } from "node:path";
import { forEachInParallel, formatLsn, readFully, syncPath } from "../../../base/mod.ts";
import { writeDurably } from "../../instance/mod.ts";
import type { RestorePlan, WalRange } from "../archive/mod.ts";
import type { UnpackDestination } from "./destination.ts";
import { timelineRangesOf } from "./export_wal.ts";
import type { BackupManifest } from "./manifest.ts";
import { percentOf } from "./progress.ts";

const MAX_OPEN_FILES = 8;
const READ_BYTES = 256 * 1024;

/** Formats a time as `2027-01-31 02:00:00 GMT`. It is informational: `pg_verifybackup` does not compare it. */
function formatManifestTime(time: Date): string {
  return time.toISOString().replace(/T(.{8}).*/, " $1 GMT");
}

/** Makes a file durable, and returns its line in `backup_manifest`. */
async function syncAndDescribeFile(dataDir: string, path: string, buffer: Uint8Array): Promise<string> {
  using file = await Deno.open(join(dataDir, path));
  const hash = createHash("sha256");
  while (true) {
    const length = await readFully(file, buffer);
    hash.update(buffer.subarray(0, length));
    if (length < buffer.length) break;
  }
  await file.sync();
  const { size, mtime } = await file.stat();
  return JSON.stringify({
    "Path": path,
    "Size": size,
    "Last-Modified": formatManifestTime(mtime ?? new Date()),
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

/** Makes the exported files durable, and then writes their manifest. One pass over the files does both. */
export async function syncAndWriteManifest(
  { backup, wal }: RestorePlan,
  manifest: BackupManifest,
  destination: UnpackDestination,
): Promise<void> {
  const { dataDir, signal } = destination;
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

  // The parent is synced too, because the data directory itself may be new.
  const folders = ["..", ...manifest.directories, ...manifest.tablespaces.map(({ path }) => path)];
  await forEachInParallel(folders, MAX_OPEN_FILES, (path) => syncPath(join(dataDir, path)));

  const ranges = timelineRangesOf(wal.history, backup.startLsn, backup.endLsn);
  await writeDurably(join(dataDir, "backup_manifest"), formatStockManifest(lines.sort(), ranges));
}
