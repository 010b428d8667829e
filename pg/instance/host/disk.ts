/**
 * File operations for a data directory: atomic and durable writes, free space and mount points. Errors that an operator
 * can fix, such as a full disk, become an {@linkcode InstanceError} with a hint.
 *
 * @module
 */
import { statfsSync } from "node:fs";
import { statfs } from "node:fs/promises";
import { dirname } from "node:path";
import {
  formatRoundedBytes,
  pathExists,
  readTextFileIfExists,
  removeIfExists,
  syncPath,
  writePrivateFile,
} from "../../../base/mod.ts";
import { InstanceError, nativeCodeOf } from "./errors.ts";

/** What a clone leaves free, so that Raft's log and the agent's state can still be written. */
export const RESERVED_BYTES = 48 * 1024 * 1024;

/** Creates a directory if needed and sets mode 0700. */
export async function createPrivateDir(path: string): Promise<void> {
  await Deno.mkdir(path, { recursive: true, mode: 0o700 });
  await Deno.chmod(path, 0o700);
}

/** Replaces a file atomically and syncs it, so that a crash leaves either the old or the new content. */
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
    // The mode applies only to a new file, so a draft that a crash has left must not be reused.
    await removeIfExists(draft);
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

/** Renames a path, and syncs the parent of `to`. To be fully durable, both paths must have the same parent. */
export async function renameDurably(from: string, to: string): Promise<void> {
  try {
    await Deno.rename(from, to);
  } catch (error) {
    if (["EBUSY", "EXDEV"].includes(nativeCodeOf(error))) {
      throw new InstanceError(
        "bad_directory",
        `Directory "${to}" or "${from}" is a mount point and cannot be renamed. Use a ` +
          "subdirectory as the data directory",
      );
    }
    throw error;
  }
  await syncPath(dirname(to));
}

/** Whether an error means a lack of disk space, also if it comes from a worker thread. */
export function isDiskFull(error: unknown): boolean {
  return ["ENOSPC", "EDQUOT", "disk_full"].includes(nativeCodeOf(error));
}

/** Throws unless so many bytes fit into a directory, besides a reserve. It blocks, so it is for worker threads. */
export function requireFreeSpace(directory: string, bytes: number): void {
  const disk = statfsSync(directory);
  const freeBytes = disk.bavail * disk.bsize;
  if (bytes === 0 || bytes + RESERVED_BYTES <= freeBytes) return;
  throw new InstanceError(
    "disk_full",
    `Only ${formatRoundedBytes(freeBytes)} are free for "${directory}", of which ` +
      `${formatRoundedBytes(RESERVED_BYTES)} must stay free`,
  );
}

/** Converts an out-of-space error to `disk_full`; returns others unchanged. */
export function asDiskFull(error: unknown, path: string): unknown {
  if (!["ENOSPC", "EDQUOT"].includes(nativeCodeOf(error))) return error;
  return new InstanceError(
    "disk_full",
    `No space left on device for "${path}". Free disk space, or move the data directory to a larger disk`,
  );
}

/** The bytes available to an unprivileged user on the file system of a directory, or of its parent if it is missing. */
export async function freeBytesAt(dataDir: string): Promise<number> {
  const path = await pathExists(dataDir) ? dataDir : dirname(dataDir);
  const { bavail, bsize } = await statfs(path);
  return bavail * bsize;
}

/** Reads the mount points from the text of /proc/self/mountinfo. */
export function parseMountPoints(mountinfo: string): string[] {
  return mountinfo.trim().split("\n").map((line) => {
    // The mount point is the fifth field. The kernel escapes white space in it as octal codes.
    const escaped = line.split(" ")[4] ?? "";
    return escaped.replaceAll(/\\(\d{3})/g, (_, code) => String.fromCharCode(parseInt(code, 8)));
  });
}
