import { applyBackupChange } from "./apply_backups.ts";
import { activeBackupJob } from "./catalog.ts";
import type {
  ArchiveEntry,
  ArchiveState,
  BackupKey,
  KeyChange,
} from "./types.ts";

const MAX_KEYS = 1000;

/** The file in a data member's directory that holds the keys. */
export const BACKUP_KEYS_FILE = "backup_keys";

/** Those of `keys` that `ring` lacks. */
export function missingKeys(
  ring: readonly BackupKey[],
  keys: readonly BackupKey[],
): BackupKey[] {
  return keys.filter(({ id }) => !ring.some((one) => one.id === id));
}

/**
 * Adds keys. Their last comes into use if it is new, and either `replaces` the key in use or follows that in `keys`.
 * So an old key never comes back.
 */
export function withKeys(
  ring: readonly BackupKey[],
  keys: readonly BackupKey[],
  replaces: boolean,
): BackupKey[] {
  const added = missingKeys(ring, keys);
  const follows = keys.some(({ id }) => id === ring.at(-1)?.id);
  return (replaces || follows) && added.at(-1) === keys.at(-1)
    ? [...ring, ...added]
    : [...added, ...ring];
}

/** Whether a data member asks for encryption. One is enough, so that a failover never ends it. */
export function isEncrypting(
  { targets }: ArchiveState,
  members: readonly number[],
): boolean {
  return members.some((id) => targets[id]?.encrypts);
}

/** Whether an operator has shown a copy of all keys. */
export function areKeysKept({ keys, keptKeys }: ArchiveState): boolean {
  return keptKeys === keys.length;
}

/** Applies a change of the keys, or returns why it is refused. */
export function applyKeyChange(
  state: ArchiveState,
  change: KeyChange,
  entry: ArchiveEntry,
): ArchiveState | string {
  if (change.type === "keys_kept") {
    const lacked = state.keys.findLast(({ id }) => !change.ids.includes(id));
    return lacked
      ? `The copy lacks the key ${lacked.id}: copy ${BACKUP_KEYS_FILE} from a data member's directory again`
      : { ...state, keptKeys: state.keys.length };
  }
  const keys = withKeys(state.keys, change.keys, change.replaces);
  if (keys.length > MAX_KEYS) {
    return `There are ${MAX_KEYS} backup keys already`;
  }
  if (!state.archive || keys.at(-1) === state.keys.at(-1)) {
    return { ...state, keys };
  }
  const job = activeBackupJob(state.archive);
  const archive = job === null ? state.archive : applyBackupChange(
    state.archive,
    {
      type: "fail",
      id: job.id,
      text: "The key was changed",
      atMs: change.atMs,
    },
    entry,
  );
  if (typeof archive === "string") return archive;
  const backups = archive.backups.map((one) => ({
    ...one,
    hasOldKey: true as const,
  }));
  return { ...state, keys, archive: { ...archive, backups } };
}
