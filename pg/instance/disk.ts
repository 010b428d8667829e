import { statfs } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import {
  currentUserAndGroup,
  listNames,
  messageOf,
  pathExists,
  readTextFileIfExists,
  removeIfThere,
  withTimeout,
} from "../../base/mod.ts";
import { readControl } from "./control_file.ts";
import { InstanceError, makePrivate } from "./errors.ts";
import type { InstanceContext } from "./instance_context.ts";
import { listWalFiles } from "./wal_reader.ts";

/** A hung disk does not answer. */
const STATFS_TIMEOUT_MS = 2_000;
/** Backups and pg_rewind skip names that begin so. */
const PROBE_FILE = "pgsql_tmp_pgraft_probe";
/** The name of a copy's subdirectory in a tablespace location that is not empty. */
const OWN_NAME = /^pgraft-[0-9a-f]{8}$/;
/** Marks an incomplete tablespace copy. It holds the path of the staging directory. */
export const UNFINISHED = "pgraft_unfinished_copy";
const MB = 2 ** 20;

/** For a directory that can't be measured yet. */
const FALLBACK_BYTES = 1024 * MB;

/** PostgreSQL removes WAL only at a checkpoint, so this much must stay free for the WAL until then. */
const MARGIN_BYTES = 2048 * MB;

/** A smaller change of the limit is not worth a reload. */
const TOLERANCE = 0.1;

/** The free bytes on the file system of a directory, whose parent must exist. */
export async function freeBytesAt(dataDir: string): Promise<number> {
  const path = await pathExists(dataDir) ? dataDir : dirname(dataDir);
  const { bavail, bsize } = await statfs(path);
  return bavail * bsize;
}

/** The free bytes on the data directory's file system; null on a timeout. */
export async function diskFreeBytes(
  context: InstanceContext,
): Promise<number | null> {
  const limits = { clock: context.clock, timeoutMs: STATFS_TIMEOUT_MS };
  return (await withTimeout(freeBytesAt(context.dataDir), limits))?.value ??
    null;
}

async function writeAndSync(path: string): Promise<void> {
  using file = await Deno.open(path, {
    write: true,
    create: true,
    mode: 0o600,
  });
  await file.write(Uint8Array.of(0));
  await file.syncData();
}

/** Whether a write of the agent's own to the data directory returns in time, with or without an error. */
export async function syncsInTime(
  { dataDir, diskProbe, clock }: InstanceContext,
  timeoutMs: number,
): Promise<boolean> {
  // Each write that hangs holds a thread, so there is only one.
  diskProbe.pending ??= writeAndSync(join(dataDir, PROBE_FILE)).catch(() => {})
    .finally(() => diskProbe.pending = null);
  return await withTimeout(diskProbe.pending, { clock, timeoutMs }) !== null;
}

/** The tablespace's location without a copy's subdirectory. */
function placeOf(location: string): string {
  return OWN_NAME.test(basename(location)) ? dirname(location) : location;
}

/**
 * Chooses a tablespace directory: the source's location if it is empty here, otherwise a subdirectory. So a clone can
 * keep the former copy, and never overwrites existing files.
 *
 * @param location Where the source has it.
 * @param staging The directory of data that is being filled.
 * @returns An empty directory.
 */
export async function makeLocation(
  location: string,
  staging: string,
): Promise<string> {
  const context = placeOf(location);
  await removeUnfinished(context, staging);
  await makeSpace(context);
  for (const name of await listNames(context)) {
    if (OWN_NAME.test(name)) {
      await removeUnfinished(join(context, name), staging);
    }
  }
  if ((await listNames(context)).length === 0) return context;
  const own = join(context, `pgraft-${crypto.randomUUID().slice(0, 8)}`);
  await makePrivate(own);
  return own;
}

/** Never uses a directory of another user, whatever the source requests. */
async function makeSpace(path: string): Promise<void> {
  try {
    if (!await pathExists(path) || (await Deno.stat(path)).uid === Deno.uid()) {
      return await makePrivate(path);
    }
  } catch (error) {
    if (!(error instanceof Deno.errors.PermissionDenied)) throw error;
  }
  const { user } = currentUserAndGroup();
  throw new InstanceError(
    "bad_directory",
    `The source of the copy has a tablespace in "${path}", which ${user} can't use here: if that is right, make the directory and chown ${user} it`,
  );
}

/** Removes only this node's own unfinished copy. */
async function removeUnfinished(path: string, staging: string): Promise<void> {
  if (await readTextFileIfExists(join(path, UNFINISHED)) !== staging) return;
  await removeIfThere(path);
}

/** Where a directory of data has its tablespaces. */
export async function locationsOf(dataDir: string): Promise<string[]> {
  const links = join(dataDir, "pg_tblspc");
  const found: string[] = [];
  for (const name of await listNames(links)) {
    const { isSymlink } = await Deno.lstat(join(links, name));
    if (isSymlink) found.push(await Deno.readLink(join(links, name)));
  }
  return found;
}

/**
 * Removes a data directory and the tablespace subdirectories created for it. A tablespace's top directory may hold
 * other files, so it is kept with a warning.
 *
 * @param context The instance.
 * @param dataDir The copy; not the one that is used.
 */
export async function removeCopy(
  context: InstanceContext,
  dataDir: string,
): Promise<void> {
  if (!await pathExists(dataDir)) return;
  const kept = new Set(
    context.dataDir === dataDir ? [] : await locationsOf(context.dataDir),
  );
  for (const location of await locationsOf(dataDir)) {
    if (kept.has(location) || !await pathExists(location)) continue;
    if (OWN_NAME.test(basename(location))) {
      await remove(context, location);
      continue;
    }
    context.options.log(
      "warning",
      `What the former copy had of a tablespace stays in "${location}", as pgraft did not make that directory: remove its PG_… directory if nobody else needs it`,
    );
  }
  await removeIfThere(dataDir);
}

async function remove(
  context: InstanceContext,
  location: string,
): Promise<void> {
  try {
    await removeIfThere(location);
  } catch (error) {
    context.options.log(
      "warning",
      `"${location}" of a former copy could not be removed: ${
        messageOf(error)
      }`,
    );
  }
}

/**
 * Rewrites tablespace_map with the local locations.
 *
 * @param text The source's map.
 * @param links The local locations by OID.
 */
export function mapTablespaces(
  text: string,
  links: ReadonlyMap<string, string>,
): string {
  const lines = text.split(/(?<!\\)\n/).filter((line) => line !== "");
  return lines.map((line) => {
    const [, oid = ""] = /^(\d+) /.exec(line) ?? [];
    const location = links.get(oid);
    return location === undefined
      ? `${line}\n`
      : `${oid} ${location.replaceAll(/[\n\r\\]/g, "\\$&")}\n`;
  }).join("");
}

/**
 * How much WAL slots may keep (R41): half of the room, and nearly all of it for a standby that commits depend on.
 *
 * @param roomBytes The free space of the disk, plus the WAL on it.
 * @param neededBytes How far the standbys that commits depend on are behind.
 */
export function retentionBytes(roomBytes: number, neededBytes: number): number {
  const half = roomBytes / 2;
  return neededBytes < half / 2
    ? half
    : Math.max(half, Math.min(0.9 * roomBytes, roomBytes - MARGIN_BYTES));
}

async function measureRoom(dataDir: string): Promise<number | null> {
  try {
    const control = await readControl(dataDir);
    if (typeof control === "string") return null;
    const files = await listWalFiles(dataDir, /^[0-9A-F]{24}$/);
    return await freeBytesAt(join(dataDir, "pg_wal")) +
      files.length * control.segmentBytes;
  } catch (error) {
    if (error instanceof Deno.errors.NotFound) return null;
    throw error;
  }
}

/** Measures the disk, and returns whether the limit has changed. */
export async function measureRetention(
  { dataDir, retention }: InstanceContext,
  neededBytes: number,
): Promise<boolean> {
  const roomBytes = await measureRoom(dataDir);
  if (roomBytes === null) return false;
  const bytes = retentionBytes(roomBytes, neededBytes);
  const former = retention.bytes;
  if (former !== null && Math.abs(bytes - former) < TOLERANCE * former) {
    return false;
  }
  retention.bytes = bytes;
  return true;
}

/** The default of `max_slot_wal_keep_size`. */
export async function retentionSetting(
  context: InstanceContext,
): Promise<[string, string]> {
  if (context.retention.bytes === null) await measureRetention(context, 0);
  const bytes = context.retention.bytes ?? FALLBACK_BYTES;
  return ["max_slot_wal_keep_size", `${Math.floor(bytes / MB)}MB`];
}
