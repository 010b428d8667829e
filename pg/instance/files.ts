import { accessSync, constants } from "node:fs";
import { dirname } from "node:path";
import { InstanceError } from "./errors.ts";

/** Calls fsync on a file or directory. */
export async function syncPath(path: string): Promise<void> {
  const file = await Deno.open(path);
  try {
    await file.sync();
  } finally {
    file.close();
  }
}

/** Whether there is something at the path. */
export async function pathExists(path: string): Promise<boolean> {
  try {
    await Deno.lstat(path);
    return true;
  } catch (error) {
    if (isAbsent(error)) return false;
    throw error;
  }
}

/** A file's text, or null when there is none. */
export async function readInstanceFile(path: string): Promise<string | null> {
  try {
    return await Deno.readTextFile(path);
  } catch (error) {
    if (isAbsent(error)) return null;
    throw error;
  }
}

/** Removes a file or tree if it exists. */
export async function removeIfThere(path: string): Promise<void> {
  try {
    await Deno.remove(path, { recursive: true });
  } catch (error) {
    if (!isAbsent(error)) throw error;
  }
}

function isAbsent(error: unknown): boolean {
  return error instanceof Deno.errors.NotFound ||
    error instanceof Deno.errors.NotADirectory;
}

/** Creates a directory if needed and sets mode 0700. */
export async function makePrivate(path: string): Promise<void> {
  await Deno.mkdir(path, { recursive: true, mode: 0o700 });
  await Deno.chmod(path, 0o700);
}

/** Whether this process's user can make and rename things in a directory. */
export function canChange(directory: string): boolean {
  try {
    accessSync(directory, constants.W_OK | constants.X_OK);
    return true;
  } catch {
    return false;
  }
}

/** Writes a file so that a crash leaves the old or the new one, whole. */
export async function writeDurably(
  path: string,
  content: string | Uint8Array,
): Promise<void> {
  const draft = `${path}.pgraft-new`;
  const data = typeof content === "string"
    ? new TextEncoder().encode(content)
    : content;
  try {
    await removeIfThere(draft);
    await Deno.writeFile(draft, data, { mode: 0o600, createNew: true });
    await syncPath(draft);
    await Deno.rename(draft, path);
  } catch (error) {
    throw asDiskFull(error, path);
  }
  await syncPath(dirname(path));
}

/**
 * Replaces a file atomically, without fsync, if its content differs. For files that every start rewrites. Returns
 * whether it wrote.
 */
export async function replaceIfChanged(
  path: string,
  content: string,
): Promise<boolean> {
  if (await readInstanceFile(path) === content) return false;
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
export async function writeIfChanged(
  path: string,
  content: string,
): Promise<boolean> {
  if (await readInstanceFile(path) === content) return false;
  await writeDurably(path, content);
  return true;
}

/** Renames and syncs the parent directory. */
export async function renameDurably(from: string, to: string): Promise<void> {
  try {
    await Deno.rename(from, to);
  } catch (error) {
    if (isMountTrouble(error)) {
      throw new InstanceError(
        "bad_directory",
        `Directory "${to}" or "${from}" is a mount point and cannot be renamed: use a directory inside of it as data directory`,
      );
    }
    throw error;
  }
  await syncPath(dirname(to));
}

function codeOf(error: unknown): unknown {
  return error instanceof Error && "code" in error ? error.code : null;
}

function isMountTrouble(error: unknown): boolean {
  return ["EBUSY", "EXDEV"].includes(String(codeOf(error)));
}

/** Converts an out-of-space error to `disk_full`; returns others unchanged. */
export function asDiskFull(error: unknown, path: string): unknown {
  if (!["ENOSPC", "EDQUOT"].includes(String(codeOf(error)))) return error;
  return new InstanceError(
    "disk_full",
    `No space is left for "${path}": free some, or move the data directory to a larger disk`,
  );
}
