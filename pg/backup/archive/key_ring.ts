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
 * Merges `keys`, oldest first, into a ring. No key is dropped, and the ring's key objects keep their identity.
 *
 * For the ring [A, B], merging [B, C] gives [A, B, C]. Merging [C] gives [C, A, B], unless `replaces` requests a
 * rotation.
 */
export function withKeys(
  ring: readonly BackupKey[],
  keys: readonly BackupKey[],
  { replaces }: { readonly replaces: boolean },
): BackupKey[] {
  const added = missingKeys(ring, keys);
  const asOlderKeys = [...added, ...ring];

  // Only a new key can become the active one, so a retired key is never reactivated.
  const isLastNew = added.at(-1) === keys.at(-1);
  if (!isLastNew) return asOlderKeys;

  // A list that continues past the active key is a later version of this ring.
  const containsActiveKey = keys.some(({ id }) => id === ring.at(-1)?.id);
  return replaces || containsActiveKey ? [...ring, ...added] : asOlderKeys;
}

/** Whether backups are encrypted. One node's setting is enough, so that a failover never turns encryption off. */
export function isEncrypting({ targets }: ArchiveState, members: readonly number[]): boolean {
  return members.some((id) => targets[id]?.encrypts);
}

/** Whether an operator has confirmed that a copy of all keys is stored outside the cluster. */
export function areKeysConfirmed({ keys, keptKeys }: ArchiveState): boolean {
  // `keptKeys` is the size of the ring at the last confirmation, and the ring only grows.
  return keptKeys === keys.length;
}
