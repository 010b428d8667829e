/**
 * The key ring: all backup keys that a cluster has had, oldest first. The last key authenticates, and optionally
 * encrypts, new objects. Older keys stay in the ring so that older objects can still be read.
 *
 * @module
 */
import type { ArchiveState, BackupKey } from "./types.ts";

/** The file in a database node's directory that holds the key ring. */
export const BACKUP_KEYS_FILE = "backup_keys";

/** Returns the keys that are not in `ring` yet. */
export function missingKeys(ring: readonly BackupKey[], keys: readonly BackupKey[]): BackupKey[] {
  return keys.filter(({ id }) => !ring.some((key) => key.id === id));
}

/**
 * Merges keys into a ring. The last of `keys` becomes the active key only if it is new, so a retired key is never
 * reactivated. In addition, either `replaces` must be set, or `keys` must contain the active key and so prove to be the
 * newer list. Otherwise the keys are added as older ones.
 */
export function withKeys(
  ring: readonly BackupKey[],
  keys: readonly BackupKey[],
  { replaces }: { readonly replaces: boolean },
): BackupKey[] {
  const added = missingKeys(ring, keys);
  const containsActiveKey = keys.some(({ id }) => id === ring.at(-1)?.id);
  const isLastNew = added.at(-1) === keys.at(-1);
  if (isLastNew && (replaces || containsActiveKey)) return [...ring, ...added];
  return [...added, ...ring];
}

/** Whether backups are encrypted. One node's setting is enough, so that a failover never turns encryption off. */
export function isEncrypting({ targets }: ArchiveState, members: readonly number[]): boolean {
  return members.some((id) => targets[id]?.encrypts);
}

/** Whether an operator has confirmed that a copy of all keys is stored outside the cluster. */
export function areKeysConfirmed({ keys, keptKeys }: ArchiveState): boolean {
  return keptKeys === keys.length;
}
