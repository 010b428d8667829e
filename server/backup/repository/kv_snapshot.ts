/**
 * Saves the cluster's key-value store with each base backup, and reads it back for a restore. The snapshot consists of
 * numbered parts and an index in the backup's folder, so it expires with the backup.
 *
 * @module
 */
import { setImmediate } from "node:timers/promises";
import { numbersBetween } from "../../../base/mod.ts";
import {
  ArchiveDamage,
  backupKeys,
  createJsonObject,
  damageOf,
  type ObjectStore,
  readJsonObject,
  readObject,
} from "../../../pg/backup/archive/mod.ts";
import { joinCommands, splitCommands } from "../../members/restored.ts";

/** A part ends with the command that passes this size. */
const PART_BYTES = 8 * 1024 ** 2;
/** Changes with the encoding of the store's commands. */
const FORMAT = 2;

/** The key-value store at one revision. Backups may not import that feature, so the node passes snapshots in. */
export interface KvSnapshot {
  readonly revision: number;
  readonly count: number;
  /** The encoded commands that rebuild the store from empty. */
  readonly commands: Iterable<Uint8Array>;
}

interface KeyIndex {
  readonly format?: number;
  readonly revision: number;
  readonly count: number;
  readonly parts: number;
}

function indexKey(backup: string): string {
  return `${backupKeys(backup).folder}/kv`;
}

/** Returns a part's key. It includes the revision, so that the parts of two attempts never mix. */
function partKey(backup: string, revision: number, part: number): string {
  return `${indexKey(backup)}-${revision}-${part}`;
}

/** Stores a snapshot, and returns the keys of the objects that it wrote. */
export async function saveKvSnapshot(
  store: ObjectStore,
  backup: string,
  { revision, count, commands }: KvSnapshot,
): Promise<string[]> {
  let parts = 0;
  let pending: Uint8Array[] = [];
  let pendingBytes = 0;
  async function flush(): Promise<void> {
    await store.create(partKey(backup, revision, parts), joinCommands(pending));
    parts += 1;
    pending = [];
    pendingBytes = 0;
  }

  for (const command of commands) {
    pending.push(command);
    pendingBytes += command.length;
    // A large store must not block the node's event loop.
    await setImmediate();
    if (pendingBytes >= PART_BYTES) await flush();
  }
  if (pending.length > 0) await flush();

  await createJsonObject(store, indexKey(backup), { format: FORMAT, revision, count, parts } satisfies KeyIndex);
  return [indexKey(backup), ...numbersBetween(0, parts).map((part) => partKey(backup, revision, part))];
}

/** Reads a backup's snapshot. Damage is returned rather than thrown, so that the database can still be restored. */
export async function readKvSnapshot(store: ObjectStore, backup: string): Promise<KvSnapshot | ArchiveDamage> {
  try {
    const { format, revision, count, parts } = await readJsonObject<KeyIndex>(store, indexKey(backup));
    if (format !== FORMAT) {
      return new ArchiveDamage("Another version of pgraft has saved them: restore with that one to get them");
    }
    const commands: Uint8Array[] = [];
    for (let part = 0; part < parts; part++) {
      commands.push(...splitCommands(await readObject(store, partKey(backup, revision, part))));
    }
    return { revision, count, commands };
  } catch (error) {
    return damageOf(error);
  }
}
