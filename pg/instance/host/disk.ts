/** Durable writes, free space, and the directories of tablespaces. */
import { statfs } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import {
  currentUserAndGroup,
  destroyPath,
  type Expendable,
  listNames,
  messageOf,
  pathExists,
  randomId,
  readTextFileIfExists,
  removeIfThere,
  syncPath,
  writePrivateFile,
} from "../../../base/mod.ts";
import { InstanceError, nativeCodeOf } from "./errors.ts";

/** The name of a copy's subdirectory in a tablespace location that is not empty. */
const OWN_NAME = /^pgraft-[0-9a-f]{8}$/;
/** Marks an incomplete tablespace copy. It holds the path of the staging directory. */
export const UNFINISHED = "pgraft_unfinished_copy";

/** Creates a directory if needed and sets mode 0700. */
export async function makePrivate(path: string): Promise<void> {
  await Deno.mkdir(path, { recursive: true, mode: 0o700 });
  await Deno.chmod(path, 0o700);
}

/** Writes a file so that a crash leaves the old or the new one, whole. */
export async function writeDurably(path: string, content: string | Uint8Array): Promise<void> {
  try {
    await writePrivateFile(path, content, `${path}.pgraft-new`);
  } catch (error) {
    throw asDiskFull(error, path);
  }
}

/**
 * Replaces a file atomically, without fsync, if its content differs. For files that every start rewrites. Returns
 * whether it wrote.
 */
export async function replaceIfChanged(path: string, content: string): Promise<boolean> {
  if (await readTextFileIfExists(path) === content) return false;
  const draft = `${path}.pgraft-new`;
  try {
    await removeIfThere(draft);
    await Deno.writeTextFile(draft, content, { mode: 0o600, createNew: true });
    await Deno.rename(draft, path);
  } catch (error) {
    throw asDiskFull(error, path);
  }
  return true;
}

/** Writes a file durably if its content differs; returns whether it wrote. */
export async function writeIfChanged(path: string, content: string): Promise<boolean> {
  if (await readTextFileIfExists(path) === content) return false;
  await writeDurably(path, content);
  return true;
}

/** Renames and syncs the parent directory. */
export async function renameDurably(from: string, to: string): Promise<void> {
  try {
    await Deno.rename(from, to);
  } catch (error) {
    if (["EBUSY", "EXDEV"].includes(nativeCodeOf(error))) {
      throw new InstanceError(
        "bad_directory",
        `Directory "${to}" or "${from}" is a mount point and cannot be renamed: use a directory inside of it as data directory`,
      );
    }
    throw error;
  }
  await syncPath(dirname(to));
}

/** Converts an out-of-space error to `disk_full`; returns others unchanged. */
export function asDiskFull(error: unknown, path: string): unknown {
  if (!["ENOSPC", "EDQUOT"].includes(nativeCodeOf(error))) return error;
  return new InstanceError(
    "disk_full",
    `No space is left for "${path}": free some, or move the data directory to a larger disk`,
  );
}
/** The free bytes on the file system of a directory, whose parent must exist. */
export async function freeBytesAt(dataDir: string): Promise<number> {
  const path = await pathExists(dataDir) ? dataDir : dirname(dataDir);
  const { bavail, bsize } = await statfs(path);
  return bavail * bsize;
}

/**
 * Chooses a tablespace directory: the source's location if it is empty here, otherwise a subdirectory. So a clone can
 * keep the former copy, and never overwrites existing files.
 */
export async function makeLocation(location: string, staging: string): Promise<string> {
  // The source's location may itself be a copy's subdirectory.
  const top = OWN_NAME.test(basename(location)) ? dirname(location) : location;
  await removeUnfinished(top, staging);
  await makeSpace(top);
  for (const name of await listNames(top)) {
    if (OWN_NAME.test(name)) await removeUnfinished(join(top, name), staging);
  }
  if ((await listNames(top)).length === 0) return top;
  const own = join(top, `pgraft-${randomId()}`);
  await makePrivate(own);
  return own;
}

/** Never uses a directory of another user, whatever the source requests. */
async function makeSpace(path: string): Promise<void> {
  try {
    if (!await pathExists(path) || (await Deno.stat(path)).uid === Deno.uid()) return await makePrivate(path);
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
  await destroyPath(path, { kind: "scratch" });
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
 * Removes a copy and the tablespace subdirectories created for it, except those in `kept`. A tablespace's top directory
 * may hold other files, so it stays, with a warning.
 */
export async function removeWithTablespaces(
  copy: string,
  reason: Expendable,
  kept: readonly string[],
  warn: (message: string) => void,
): Promise<void> {
  for (const location of await locationsOf(copy)) {
    if (kept.includes(location) || !await pathExists(location)) continue;
    if (OWN_NAME.test(basename(location))) {
      await destroyPath(location, reason).catch((error) =>
        warn(`"${location}" of a former copy could not be removed: ${messageOf(error)}`)
      );
    } else {
      warn(
        `What the former copy had of a tablespace stays in "${location}", as pgraft did not make that directory: remove its PG_… directory if nobody else needs it`,
      );
    }
  }
  await destroyPath(copy, reason);
}

/** Reads the mount points from the text of /proc/self/mountinfo. */
export function parseMountPoints(mountinfo: string): string[] {
  return mountinfo.trim().split("\n").map((line) =>
    (line.split(" ")[4] ?? "").replaceAll(/\\(\d{3})/g, (_, code) => String.fromCharCode(parseInt(code, 8)))
  );
}
