import { dirname } from "node:path";
import {
  readTextFileIfExists,
  removeIfThere,
  syncPath,
  writePrivateFile,
} from "../../base/mod.ts";
import { InstanceError } from "./errors.ts";

/** Creates a directory if needed and sets mode 0700. */
export async function makePrivate(path: string): Promise<void> {
  await Deno.mkdir(path, { recursive: true, mode: 0o700 });
  await Deno.chmod(path, 0o700);
}

/** Writes a file so that a crash leaves the old or the new one, whole. */
export async function writeDurably(
  path: string,
  content: string | Uint8Array,
): Promise<void> {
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
export async function replaceIfChanged(
  path: string,
  content: string,
): Promise<boolean> {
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
export async function writeIfChanged(
  path: string,
  content: string,
): Promise<boolean> {
  if (await readTextFileIfExists(path) === content) return false;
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
