import { createHash } from "node:crypto";
import { join } from "node:path";
import { readTextFileIfExists, writePrivateFile } from "../../base/mod.ts";
import {
  BACKUP_KEYS_FILE,
  type BackupKey,
  type KeyChange,
  missingKeys,
  withKeys,
} from "../../pg/archive/mod.ts";
import { checkSecretAccess, type NodeConfig } from "../config/mod.ts";

const KEY_BYTES = 32;
export const KEY_ID_BYTES = 8;
/** Random digits have about 16 different ones. Fewer than this were typed or repeated. */
const MIN_DIFFERENT_DIGITS = 8;

/** The keys that a node finds on its machine. */
export interface LocalKeys {
  /** From the file that the node keeps itself. */
  readonly kept: readonly BackupKey[];
  /** From `key_file`. */
  readonly given: readonly BackupKey[];
}

function keyOf(secret: string): BackupKey {
  const digest = createHash("sha256").update(`pgraft backup key ID ${secret}`);
  return { id: digest.digest("hex").slice(0, 2 * KEY_ID_BYTES), secret };
}

/** Makes a random key. */
export function generateBackupKey(): BackupKey {
  return keyOf(crypto.getRandomValues(new Uint8Array(KEY_BYTES)).toHex());
}

/** Parses the text of a file with one key in each line, oldest first. */
export function parseBackupKeys(text: string, path: string): BackupKey[] {
  const secrets = new Set(text.trim().toLowerCase().split(/\s+/));
  return [...secrets].map((secret) => {
    if (
      /^[\da-f]{64}$/.test(secret) &&
      new Set(secret).size >= MIN_DIFFERENT_DIGITS
    ) return keyOf(secret);
    throw new Error(
      `Each line of ${path} must be a backup key, which is ${KEY_BYTES} random bytes in hexadecimal: ` +
        `use a copy of ${BACKUP_KEYS_FILE}, or make a new key with openssl rand -hex ${KEY_BYTES}`,
    );
  });
}

async function readKeptKeys(directory: string): Promise<BackupKey[]> {
  const path = join(directory, BACKUP_KEYS_FILE);
  const text = await readTextFileIfExists(path);
  return text === null ? [] : parseBackupKeys(text, path);
}

/** Reads the keys on a node's machine. */
export async function readLocalKeys(
  { node, backup: { keyFile } }: NodeConfig,
): Promise<LocalKeys> {
  const kept = await readKeptKeys(node.dataDir);
  if (keyFile === null) return { kept, given: [] };
  await checkSecretAccess(keyFile);
  return {
    kept,
    given: parseBackupKeys(await Deno.readTextFile(keyFile), keyFile),
  };
}

/** What gives a cluster the local keys that it lacks. */
export function changesForLocalKeys(
  ring: readonly BackupKey[],
  { kept, given }: LocalKeys,
): KeyChange[] {
  return [{ keys: kept, replaces: false }, { keys: given, replaces: true }]
    .filter(({ keys }) => missingKeys(ring, keys).length > 0)
    .map((change) => ({ type: "keys", atMs: Date.now(), ...change }));
}

/** Writes keys to a node's file, where a restore finds them without a cluster. A key that is there is never dropped. */
export async function keepKeys(
  directory: string,
  ring: readonly BackupKey[],
): Promise<void> {
  const kept = await readKeptKeys(directory);
  // A node that replays its log knows less than its file, and must not put an old key last.
  if (missingKeys(kept, ring).length === 0) return;
  await writePrivateFile(
    join(directory, BACKUP_KEYS_FILE),
    withKeys(ring, kept, false).map(({ secret }) => `${secret}\n`).join(""),
  );
}
