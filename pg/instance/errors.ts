import { dirname } from "node:path";
import {
  readTextFileIfExists,
  removeIfThere,
  syncPath,
  writePrivateFile,
} from "../../base/mod.ts";

/** SQLSTATE too_many_connections. */
export const TOO_MANY_CONNECTIONS = "53300";

/** The machine-readable kind of an error. */
export type InstanceErrorCode =
  | "is_root"
  | "no_binaries"
  | "bad_version"
  | "bad_directory"
  | "foreign_data"
  | "unreadable_data"
  | "bad_setting"
  | "port_taken"
  | "disk_full"
  | "already_running"
  | "not_stopped"
  | "start_failed"
  | "stop_failed"
  | "timeout"
  /** A statement or a login waits for a lock on a catalog. The server is alive. */
  | "locked"
  | "no_connection"
  | "query_failed"
  | "aborted"
  | "command_failed";

/** Thrown by everything that touches the local PostgreSQL; never holds a password. */
export class InstanceError extends Error {
  override readonly name = "InstanceError";
  /** The kind of error. */
  readonly code: InstanceErrorCode;
  /** The SQLSTATE, if PostgreSQL returned one. */
  readonly sqlState: string | null;

  /**
   * Makes the error.
   *
   * @param code The kind of error.
   * @param message What happened, to what, and what to do about it.
   * @param sqlState PostgreSQL's own code.
   */
  constructor(
    code: InstanceErrorCode,
    message: string,
    sqlState: string | null = null,
  ) {
    super(message);
    this.code = code;
    this.sqlState = sqlState;
  }
}

/** Whether a statement failed only because a catalog is locked. */
export function isLocked(error: unknown): boolean {
  return error instanceof InstanceError && error.code === "locked";
}

/** Whether a running server could not be asked, because a catalog is locked or no connection is free (R37). */
export function admitsNoQuery(error: unknown): boolean {
  return isLocked(error) ||
    error instanceof InstanceError && error.sqlState === TOO_MANY_CONNECTIONS;
}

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
