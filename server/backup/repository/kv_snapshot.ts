/**
 * Saves the cluster's key-value store with each base backup, and reads it back for a restore. The snapshot consists of
 * numbered parts and an index in the backup's folder, so it expires with the backup.
 *
 * @module
 */
import { setImmediate } from "node:timers/promises";
import {
  ArchiveDamage,
  backupKeys,
  type Bytes,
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
  /** The number of keys. */
  readonly count: number;
  /** The encoded commands that rebuild the store from empty. */
  readonly commands: Iterable<Uint8Array>;
}

interface SnapshotIndex {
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

/** Joins commands into parts of about {@linkcode PART_BYTES}, one part at a time. */
async function* joinIntoParts(commands: Iterable<Uint8Array>): AsyncGenerator<Bytes> {
  let pending: Uint8Array[] = [];
  let pendingBytes = 0;
  for (const command of commands) {
    pending.push(command);
    pendingBytes += command.length;
    // A large store must not block the node's event loop.
    await setImmediate();
    if (pendingBytes >= PART_BYTES) {
      yield joinCommands(pending);
      pending = [];
      pendingBytes = 0;
    }
  }
  if (pending.length > 0) yield joinCommands(pending);
}

/** Stores a snapshot, and returns the keys of the objects that it wrote. */
export async function saveKvSnapshot(
  store: ObjectStore,
  backup: string,
  { revision, count, commands }: KvSnapshot,
): Promise<string[]> {
  const partKeys: string[] = [];
  for await (const part of joinIntoParts(commands)) {
    const key = partKey(backup, revision, partKeys.length);
    await store.create(key, part);
    partKeys.push(key);
  }

  // The index is written last, so that it never refers to a part that does not exist yet.
  const index: SnapshotIndex = { format: FORMAT, revision, count, parts: partKeys.length };
  await createJsonObject(store, indexKey(backup), index);
  return [indexKey(backup), ...partKeys];
}

/** Reads a backup's snapshot. Damage is returned rather than thrown, so that the database can still be restored. */
export async function readKvSnapshot(store: ObjectStore, backup: string): Promise<KvSnapshot | ArchiveDamage> {
  try {
    const { format, revision, count, parts } = await readJsonObject<SnapshotIndex>(store, indexKey(backup));
    if (format !== FORMAT) {
      return new ArchiveDamage(
        "The key-value store was saved by an incompatible pgraft version. Use that version to restore it",
      );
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
