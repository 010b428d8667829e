/**
 * Reads files that hold a secret, a token or a password. Like PostgreSQL with its key file, it refuses a file that
 * other users could read or replace.
 *
 * @module
 */
import { explainReadPermission, nullIfMissing, readFully, whyUnreadable } from "../../../base/mod.ts";
import { readTextAsRoot } from "../os/root_files.ts";

/** The minimum length of a secret or token. */
const MIN_SECRET_LENGTH = 16;

/** A secret is one line. A larger file was named by mistake. */
const MAX_SECRET_BYTES = 4096;

/** Any access by the group or by others. */
const FORBIDDEN_MODE_BITS = 0o077;
/** A secret owned by root may be readable by the service's group. */
const FORBIDDEN_MODE_BITS_IF_ROOT_OWNED = 0o037;

/** Reads a configuration file; null if it does not exist. As root, it follows no untrusted symlink. */
export async function readConfigFileIfExists(path: string): Promise<string | null> {
  return await nullIfMissing(Deno.uid() === 0 ? readTextAsRoot(path) : Deno.readTextFile(path));
}

/** Throws unless the file belongs to this user or to root, and has none of the forbidden mode bits. */
function checkOwnerAndMode(path: string, info: Deno.FileInfo): void {
  if (!info.isFile) throw new Error(`Secret file ${path} is not a regular file`);
  const ownUid = Deno.uid();
  const isRootOwned = info.uid === 0 && ownUid !== 0;
  if (info.uid !== ownUid && !isRootOwned) {
    const advice = ownUid === 0
      ? `run chown root ${path} && chmod 600 ${path}, or run this command as that user`
      : explainReadPermission(path);
    throw new Error(`Secret file ${path} is owned by another user (UID ${info.uid}); ${advice}`);
  }

  const forbidden = isRootOwned ? FORBIDDEN_MODE_BITS_IF_ROOT_OWNED : FORBIDDEN_MODE_BITS;
  if (info.mode !== null && (info.mode & forbidden) !== 0) {
    const mode = (info.mode & 0o777).toString(8).padStart(3, "0");
    const safeMode = isRootOwned ? 640 : 600;
    throw new Error(
      `Secret file ${path} has mode ${mode}, which gives other users access; run chmod ${safeMode} ${path}`,
    );
  }
}

async function openSecret(path: string): Promise<Deno.FsFile> {
  return await Deno.open(path).catch((cause) => {
    throw new Error(`Could not read secret file ${path}: ${whyUnreadable(path, cause)}`, { cause });
  });
}

/** Checks that a secret file is readable and has a safe owner and mode. The error gives the remedy. */
export async function checkSecretAccess(path: string): Promise<void> {
  using file = await openSecret(path);
  checkOwnerAndMode(path, await file.stat());
}

/** Reads a small file. The checks use the open file, so that it cannot be swapped in between. */
async function readPrivateText(path: string): Promise<string> {
  using file = await openSecret(path);
  checkOwnerAndMode(path, await file.stat());
  // The extra byte distinguishes an oversized file from one of exactly the maximum size.
  const buffer = new Uint8Array(MAX_SECRET_BYTES + 1);
  const size = await readFully(file, buffer);
  if (size > MAX_SECRET_BYTES) throw new Error(`Secret file ${path} is larger than ${MAX_SECRET_BYTES} bytes`);
  const text = new TextDecoder().decode(buffer.subarray(0, size));
  if (text.trim() === "") throw new Error(`Secret file ${path} is empty`);
  return text;
}

/**
 * Reads a secret or token from its file.
 *
 * @throws {Error} If the file is unreadable, empty, too short or accessible to other users. The message gives the
 * path and the remedy, never the secret.
 */
export async function readSecretFile(path: string): Promise<string> {
  const secret = (await readPrivateText(path)).trim();
  if (secret.length >= MIN_SECRET_LENGTH) return secret;
  throw new Error(
    `The secret in ${path} is shorter than ${MIN_SECRET_LENGTH} characters; generate one with openssl rand -hex 32`,
  );
}

/** Reads a role's password. It may be short, and keeps outer white space, as with PostgreSQL's own tools. */
export async function readPasswordFile(path: string): Promise<string> {
  const password = (await readPrivateText(path)).replace(/\r?\n$/, "");
  if (/[\r\n\0]/.test(password)) throw new Error(`Secret file ${path} has more than one line`);
  return password;
}
