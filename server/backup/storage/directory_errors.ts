/**
 * Classifies the errors of a directory repository, and turns them into messages for the operator.
 *
 * @module
 */
import { constants as osConstants } from "node:os";
import { currentUserAndGroup, messageOf, quoteShellWord } from "../../../base/mod.ts";
import { RepositoryUnavailable } from "../../../pg/backup/archive/mod.ts";

const { EACCES, EIO, ENOENT, ENOTCONN, ESTALE, ETIMEDOUT } = osConstants.errno;
/** Linux's number, which `node:os` does not export. */
const EHOSTDOWN = 112;
/** The errors of a network file system whose server is unreachable, or that is not mounted. */
const TRANSIENT_ERRNOS: ReadonlySet<number | null> = new Set([ENOENT, EIO, ENOTCONN, ETIMEDOUT, EHOSTDOWN, ESTALE]);

interface Failure {
  /** Null unless a system call has failed. */
  readonly errno: number | null;
  /** It omits the path, because the random name of a draft would make each failure look like a new one. */
  readonly description: string;
}

/** Normalises the errors of `node:fs` and of Deno's own calls. */
function failureOf(error: unknown): Failure {
  const message = messageOf(error);
  if (error instanceof Error && "errno" in error && typeof error.errno === "number") {
    // `node:fs` negates the number, and has messages such as "ENOENT: no such file or directory, open '/mnt'".
    const text = /^\w+: ([^,]+)/.exec(message)?.[1] ?? "";
    return { errno: -error.errno, description: text.charAt(0).toUpperCase() + text.slice(1) };
  }

  // Deno gives the number only in its message, as in "Stale file handle (os error 116): lstat '/mnt'".
  const match = / \(os error (\d+)\)/.exec(message);
  if (match === null) return { errno: null, description: message };
  return { errno: Number(match[1]), description: message.slice(0, match.index) };
}

function adviceFor(error: unknown, root: string): string {
  const { user } = currentUserAndGroup();
  if (error instanceof Deno.errors.PermissionDenied || failureOf(error).errno === EACCES) {
    return `grant the user ${user} read and write access, and use the same user ID on all nodes`;
  }
  if (isNotFound(error)) return `mount it, or create it with sudo install -d -o ${user} ${quoteShellWord(root)}`;
  return "check its file system";
}

function isNotFound(error: unknown): boolean {
  return error instanceof Deno.errors.NotFound || failureOf(error).errno === ENOENT;
}

/** A rejection handler that turns a missing path into null, for both `node:fs` and Deno's own calls. */
export function nullIfNotFound(error: unknown): null {
  if (isNotFound(error)) return null;
  throw error;
}

/** Wraps a failed call's error. The result is a {@linkcode RepositoryUnavailable} if a retry may succeed. */
export function directoryError(root: string, cause: unknown): Error {
  const { errno, description } = failureOf(cause);
  const message = `Could not use the directory ${root} (${description}): ${adviceFor(cause, root)}`;
  const isTransient = cause instanceof RepositoryUnavailable || TRANSIENT_ERRNOS.has(errno);
  return isTransient ? new RepositoryUnavailable(message, { cause }) : new Error(message, { cause });
}
