/**
 * Backup keys on a node's disk. The key ring is replicated state, but a restore needs it when the cluster is lost. So
 * each database node also stores it in a file, and an operator can supply keys with `key_file`.
 *
 * The ring is the list of all keys, oldest first. The last is the active one, and the others are kept to read older
 * objects.
 *
 * @module
 */
import { createHash } from "node:crypto";
import { join } from "node:path";
import { randomHex, writePrivateFile } from "../../base/mod.ts";
import {
  BACKUP_KEYS_FILE,
  type BackupKey,
  type KeyChange,
  missingKeys,
  withKeys,
} from "../../pg/backup/archive/mod.ts";
import type { NodeConfig } from "../platform/config/node_config.ts";
import { checkSecretAccess, readConfigFileIfExists } from "../platform/config/secret_file.ts";

const KEY_BYTES = 32;
/** The length of a key's public ID, before hexadecimal encoding. */
export const KEY_ID_BYTES = 8;
/** Rejects keys that are obviously not random. A random key uses nearly all 16 hexadecimal digits. */
const MIN_DIFFERENT_DIGITS = 8;

/** The keys that a node finds on its machine. */
export interface LocalKeys {
  /** From the file that the node maintains. */
  readonly stored: readonly BackupKey[];
  /** From `key_file`. */
  readonly configured: readonly BackupKey[];
}

/** Derives a key's public ID from its secret. */
function keyOf(secret: string): BackupKey {
  const digest = createHash("sha256").update(`pgraft backup key ID ${secret}`);
  return { id: digest.digest("hex").slice(0, 2 * KEY_ID_BYTES), secret };
}

/** Generates a random key. */
export function generateBackupKey(): BackupKey {
  return keyOf(randomHex(KEY_BYTES));
}

/** Parses the text of a file with one key in each line, oldest first. */
export function parseBackupKeys(text: string, path: string): BackupKey[] {
  const secrets = new Set(text.trim().toLowerCase().split(/\s+/));
  return [...secrets].map((secret) => {
    const isWellFormed = /^[\da-f]{64}$/.test(secret);
    const looksRandom = new Set(secret).size >= MIN_DIFFERENT_DIGITS;
    if (isWellFormed && looksRandom) return keyOf(secret);
    throw new Error(
      `Each line of ${path} must be a backup key (${KEY_BYTES} random bytes in hexadecimal). ` +
        `Use a copy of ${BACKUP_KEYS_FILE}, or generate a new key with openssl rand -hex ${KEY_BYTES}`,
    );
  });
}

/** Reads the keys that {@linkcode storeKeys} has written. Returns none if there is no file yet. */
export async function readStoredKeys(directory: string): Promise<BackupKey[]> {
  const path = join(directory, BACKUP_KEYS_FILE);
  const text = await readConfigFileIfExists(path);
  return text === null ? [] : parseBackupKeys(text, path);
}

/** Reads the operator's `key_file`, if one is set. Throws if it is missing, malformed or insufficiently protected. */
export async function readConfiguredKeys(keyFile: string | null): Promise<BackupKey[]> {
  if (keyFile === null) return [];
  await checkSecretAccess(keyFile);
  return parseBackupKeys(await Deno.readTextFile(keyFile), keyFile);
}

/** Reads the keys on a node's machine. */
export async function readLocalKeys({ node, backup }: NodeConfig): Promise<LocalKeys> {
  return { stored: await readStoredKeys(node.dataDir), configured: await readConfiguredKeys(backup.keyFile) };
}

/** The keys with which a restore on this machine reads the archive, oldest first. */
export async function readRestoreKeys(config: NodeConfig): Promise<BackupKey[]> {
  const { stored, configured } = await readLocalKeys(config);
  return withKeys(stored, configured, { replaces: true });
}

/** Returns the commands that add the local keys to a cluster's ring. A new key in `key_file` becomes the active one. */
export function changesForLocalKeys(ring: readonly BackupKey[], { stored, configured }: LocalKeys): KeyChange[] {
  const sources = [{ keys: stored, replaces: false }, { keys: configured, replaces: true }];
  return sources
    .filter(({ keys }) => missingKeys(ring, keys).length > 0)
    .map((source) => ({ type: "keys", atMs: Date.now(), ...source }));
}

/** Writes keys to a node's file, where a restore finds them without a cluster. A key that is there is never dropped. */
export async function storeKeys(directory: string, ring: readonly BackupKey[]): Promise<void> {
  const stored = await readStoredKeys(directory);
  // While a node replays its Raft log, `ring` may be older than the file. Rewriting the file then would put a retired
  // key last, and so make it the active one.
  if (missingKeys(stored, ring).length === 0) return;
  await writePrivateFile(
    join(directory, BACKUP_KEYS_FILE),
    withKeys(ring, stored, { replaces: false }).map(({ secret }) => `${secret}\n`).join(""),
  );
}
