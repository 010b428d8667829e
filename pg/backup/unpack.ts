import { basename, dirname, isAbsolute, join } from "node:path";
import { forEachInParallel, nullIfMissing, numbersBetween, readFully } from "../../base/mod.ts";
import { ArchiveDamage, backupKeys, readObject, type RestorePlan, TargetAway } from "../archive/mod.ts";
import {
  type Binaries,
  type FilePieces,
  freeBytesAt,
  listBackup,
  makeDirectories,
  makeLocation,
  makePrivate,
  runCommand,
  type Tablespace,
  totalBytesOf,
  writePieces,
} from "../instance/mod.ts";
import { countUnpacked, UnpackJournal } from "./journal.ts";
import { type BackupManifest, type BackupProgress, decodePart, percentOf, readManifest } from "./manifest.ts";
import { DATA_PAGE_BYTES, firstCheckedBlock, hasValidChecksum } from "./pages.ts";

const MAX_DOWNLOADS = 4;
const MB = 1024 * 1024;
/** A restore ends before less than this is free. A temporary copy shares the disk with a running node. */
const RESERVE_BYTES = { node: 256 * MB, temporary: 1024 * MB };
const SYNC_TIMEOUT_MS = 86_400_000;
const READ_BYTES = 1024 * 1024;

/** Where a backup is restored. */
export interface RestoreSite {
  readonly binaries: Binaries;
  readonly dataDir: string;
  /** A temporary copy has its tablespaces within its directory, and is not made durable. */
  readonly purpose: "temporary" | "node";
  readonly signal: AbortSignal;
  readonly onProgress: BackupProgress;
}

/** A restore does not fit on its disk. */
export class NoRoom extends Error {
  override readonly name = "NoRoom";
}

/** Throws unless a directory's disk has room for so many bytes, and a reserve. */
export async function requireRestoreRoom({ dataDir: directory, purpose }: RestoreSite, bytes: number): Promise<void> {
  const freeBytes = await freeBytesAt(directory);
  if (freeBytes >= bytes + RESERVE_BYTES[purpose]) return;
  throw new NoRoom(
    `The restore needs ${Math.ceil((bytes + RESERVE_BYTES[purpose]) / MB)} MB in ${dirname(directory)}, and ${
      Math.floor(freeBytes / MB)
    } MB are free: free some, or use another machine`,
  );
}

export function readPlannedManifest({ store, backup }: RestorePlan): Promise<BackupManifest> {
  return readManifest(store, backup);
}

/** Throws if a backup can't be restored at a site. It changes nothing. */
export async function checkRestoreSite({ major, files }: BackupManifest, site: RestoreSite): Promise<void> {
  const { binaries, purpose } = site;
  if (major !== binaries.major) {
    throw new Error(
      `The backup is of PostgreSQL ${major}, and ${binaries.dir} has ${binaries.version}: install ${major}, and name it with bin_dir in [postgresql]`,
    );
  }
  const bytesHere = (all: BackupManifest["files"]): number =>
    totalBytesOf(all.filter(({ path }) => purpose === "temporary" || !path.startsWith("pg_tblspc/")));
  // What an earlier restore has left is either used or removed.
  await requireRestoreRoom(site, bytesHere(files) - bytesHere((await listBackup(site.dataDir)).files));
}

async function placeTablespace({ dataDir, purpose }: RestoreSite, { path, location }: Tablespace): Promise<string> {
  if (purpose === "node" && isAbsolute(location)) return await makeLocation(location, dataDir);
  const inside = join("..", "pgraft_tablespaces", basename(path));
  await makePrivate(join(dataDir, "pg_tblspc", inside));
  return inside;
}

/** An older backup of the chain may have files that are shorter by now, or gone. */
function wantedPieces(part: Uint8Array, sizes: ReadonlyMap<string, number>): Iterable<FilePieces> {
  const wanted = decodePart(part).flatMap((piece) => {
    const bytes = (sizes.get(piece.path) ?? 0) - piece.offset;
    return bytes > 0 ? [{ ...piece, data: piece.data.subarray(0, bytes) }] : [];
  });
  return Map.groupBy(wanted, ({ path }) => path);
}

/** Somebody may have removed files between two runs, as in a tablespace's directory. */
async function requireWholeFiles(dataDir: string, { files }: BackupManifest): Promise<void> {
  for (const { path, bytes } of files) {
    if ((await nullIfMissing(Deno.stat(join(dataDir, path))))?.size === bytes) continue;
    throw new Error(`${join(dataDir, path)} was changed since the earlier restore: run this again, and it begins anew`);
  }
}

/**
 * Writes the files of a plan's backup, with its `backup_label`. The directory must be empty, unless
 * {@linkcode countUnpacked} finds parts in it.
 */
export async function unpackBackup(plan: RestorePlan, manifest: BackupManifest, site: RestoreSite): Promise<void> {
  const { store, chain } = plan;
  const { dataDir, signal } = site;
  await checkRestoreSite(manifest, site);
  const isDurable = site.purpose === "node";
  const kept = await countUnpacked(plan, dataDir);
  if (kept === 0) await makeDirectories(dataDir, manifest, (tablespace) => placeTablespace(site, tablespace));
  const journal = isDurable ? new UnpackJournal(plan, dataDir, kept, manifest.directories) : null;
  const sizes = new Map(manifest.files.map(({ path, bytes }) => [path, bytes]));
  let first = 0;
  try {
    for (const backup of chain) {
      const { id } = backup;
      const keys = backupKeys(id);
      const { parts } = await readManifest(store, backup);
      await forEachInParallel(numbersBetween(Math.max(0, kept - first), parts), MAX_DOWNLOADS, async (number) => {
        signal.throwIfAborted();
        site.onProgress(`Unpacking ${id}, ${percentOf(number, parts)}`);
        await requireRestoreRoom(site, 0);
        const files = [...wantedPieces(await readObject(store, keys.part(number)), sizes)];
        await writePieces(dataDir, files, isDurable);
        await journal?.add(first + number, files.map(([path]) => path));
      });
      first += parts;
    }
  } catch (error) {
    // Any other error may be the disk's, and then what was written since the last save is in doubt.
    const isDiskSound = signal.aborted || [TargetAway, ArchiveDamage, NoRoom].some((kind) => error instanceof kind);
    if (isDiskSound) await journal?.save().catch(() => {});
    throw error;
  }
  await journal?.remove();
  await writePieces(dataDir, manifest.files.flatMap(({ path, bytes }) => bytes === 0 ? [[path, []]] : []), isDurable);
  if (kept > 0) await requireWholeFiles(dataDir, manifest);
  await Deno.writeTextFile(join(dataDir, "backup_label"), manifest.label, { mode: 0o600 });
}

/** Makes a restored directory durable, with its tablespaces. */
export async function syncRestoredData({ binaries, dataDir, signal }: RestoreSite): Promise<void> {
  const { code, stderr } = await runCommand(join(binaries.dir, "initdb"), ["--sync-only", "-D", dataDir], {
    timeoutMs: SYNC_TIMEOUT_MS,
    signal,
  });
  if (code !== 0) throw new Error(`${dataDir} could not be synced: ${stderr.trim()}. Check the disk`);
}

/** Checks every page of a stopped database that has checksums. Returns their number, or throws at a damaged one. */
export async function verifyPageChecksums(site: RestoreSite): Promise<number> {
  const { dataDir, signal } = site;
  const buffer = new Uint8Array(READ_BYTES);
  let pages = 0;
  for (const { path, bytes } of (await listBackup(dataDir)).files) {
    let block = firstCheckedBlock(path);
    if (block === null || bytes === 0) continue;
    if (bytes > READ_BYTES) await requireRestoreRoom(site, 0);
    using file = await Deno.open(join(dataDir, path));
    for (let length = READ_BYTES; length === READ_BYTES;) {
      signal.throwIfAborted();
      length = await readFully(file, buffer);
      for (let at = 0; at + DATA_PAGE_BYTES <= length; at += DATA_PAGE_BYTES, block++, pages++) {
        if (hasValidChecksum(buffer.subarray(at, at + DATA_PAGE_BYTES), block)) continue;
        throw new ArchiveDamage(
          `Block ${block} of ${path} has a wrong checksum. Check the disk of the member that made the backup, clone it anew, and make a full backup`,
        );
      }
    }
  }
  return pages;
}
