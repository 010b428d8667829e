import {
  explainReadPermission,
  messageOf,
  nullIfMissing,
  readFully,
} from "../../../base/mod.ts";
import { readTextAsRoot } from "../os/root_files.ts";

/** The minimum length of a secret or token. */
const MIN_SECRET_LENGTH = 16;

/** A secret is one line. A larger file was named by mistake. */
const MAX_SECRET_BYTES = 4096;

const OTHERS_MODE = 0o077;
/** A secret owned by root may be readable by the service's group. */
const ROOTS_OTHERS_MODE = 0o037;

/**
 * Reads a text file.
 *
 * @param path Its path.
 * @returns Its text, or null when there is no such file.
 * @throws {Error} When it cannot be read.
 */
export async function readFileIfThere(path: string): Promise<string | null> {
  return await nullIfMissing(
    Deno.uid() === 0 ? readTextAsRoot(path) : Deno.readTextFile(path),
  );
}

async function readBounded(file: Deno.FsFile): Promise<Uint8Array> {
  const buffer = new Uint8Array(MAX_SECRET_BYTES + 1);
  return buffer.subarray(0, await readFully(file, buffer));
}

function checkFile(path: string, info: Deno.FileInfo): void {
  if (!info.isFile) throw new Error(`The secret ${path} is no regular file`);
  const ownUid = Deno.uid();
  const isRoots = info.uid === 0 && ownUid !== 0;
  if (info.uid !== ownUid && !isRoots) {
    throw new Error(
      `The secret ${path} belongs to user ${info.uid}, who can change it; ${
        explainReadPermission(path)
      }`,
    );
  }
  const forbidden = isRoots ? ROOTS_OTHERS_MODE : OTHERS_MODE;
  if (info.mode !== null && (info.mode & forbidden) !== 0) {
    const mode = (info.mode & 0o777).toString(8).padStart(3, "0");
    throw new Error(
      `The secret ${path} has mode ${mode}, so others than its owner can use it; run chmod ${
        isRoots ? 640 : 600
      } ${path}`,
    );
  }
}

function textOf(path: string, bytes: Uint8Array): string {
  if (bytes.length > MAX_SECRET_BYTES) {
    throw new Error(
      `The secret ${path} is larger than ${MAX_SECRET_BYTES} bytes`,
    );
  }
  const text = new TextDecoder().decode(bytes);
  if (text.trim() === "") throw new Error(`The secret ${path} is empty`);
  return text;
}

/** A password may begin or end with white space, which PostgreSQL's own tools keep too. */
function checkPassword(path: string, bytes: Uint8Array): string {
  const password = textOf(path, bytes).replace(/\r?\n$/, "");
  if (/[\r\n\0]/.test(password)) {
    throw new Error(`The secret ${path} has more than one line`);
  }
  return password;
}

function checkSecret(path: string, bytes: Uint8Array): string {
  const secret = textOf(path, bytes).trim();
  if (secret.length < MIN_SECRET_LENGTH) {
    throw new Error(
      `The secret ${path} is shorter than ${MIN_SECRET_LENGTH} characters; ` +
        `make one with openssl rand -hex 32`,
    );
  }
  return secret;
}

/**
 * Reads a secret or token from its file.
 *
 * @param path The file.
 * @returns The secret, without white space around it.
 * @throws {Error} If the file is unreadable, empty, too short or accessible to other users. The message gives the
 * path and the remedy, never the secret.
 */
export async function readSecretFile(path: string): Promise<string> {
  return await readPrivate(path, checkSecret);
}

/**
 * Reads the password of a role of PostgreSQL from its file; it may be shorter than a secret.
 *
 * @param path The file.
 * @returns The password: the file's one line.
 * @throws {Error} As {@linkcode readSecretFile} does, and when there is more than one line.
 */
export async function readPasswordFile(path: string): Promise<string> {
  return await readPrivate(path, checkPassword);
}

/**
 * Checks that a secret file is readable and has a safe owner and mode.
 *
 * @param path The file.
 * @throws {Error} If not; the message gives the remedy.
 */
export async function checkSecretAccess(path: string): Promise<void> {
  using file = await openSecret(path);
  checkFile(path, await file.stat());
}

async function openSecret(path: string): Promise<Deno.FsFile> {
  try {
    return await Deno.open(path, { read: true });
  } catch (error) {
    const why = error instanceof Deno.errors.PermissionDenied
      ? explainReadPermission(path)
      : messageOf(error);
    throw new Error(`The secret ${path} cannot be read: ${why}`, {
      cause: error,
    });
  }
}

async function readPrivate(
  path: string,
  check: (path: string, bytes: Uint8Array) => string,
): Promise<string> {
  const file = await openSecret(path);
  try {
    checkFile(path, await file.stat());
    return check(path, await readBounded(file));
  } finally {
    file.close();
  }
}
