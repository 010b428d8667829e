/**
 * The key-value store in a backup's folder, with which it expires.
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

/** The key-value store at one revision. That feature is above this one, so the wiring passes it in. */
export interface KeySnapshot {
  readonly revision: number;
  readonly count: number;
  /** They fill an empty store. */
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

/** With the revision in its name, a second attempt at a backup mixes nothing with the first. */
function partKey(backup: string, revision: number, part: number): string {
  return `${indexKey(backup)}-${revision}-${part}`;
}

/** Returns the keys of the objects. */
export async function saveKeySnapshot(
  store: ObjectStore,
  backup: string,
  { revision, count, commands }: KeySnapshot,
): Promise<string[]> {
  let [parts, bytes] = [0, 0];
  const waiting: Uint8Array[] = [];
  const flush = (): Promise<unknown> =>
    store.create(partKey(backup, revision, parts++), joinCommands(waiting.splice(0)));
  for (const command of commands) {
    waiting.push(command);
    bytes += command.length;
    await setImmediate();
    if (bytes < PART_BYTES) continue;
    await flush();
    bytes = 0;
  }
  if (waiting.length > 0) await flush();
  await createJsonObject(store, indexKey(backup), { format: FORMAT, revision, count, parts } satisfies KeyIndex);
  return [indexKey(backup), ...numbersBetween(0, parts).map((part) => partKey(backup, revision, part))];
}

/** Returns the error if an object is lost or damaged, which must not keep the database from being restored. */
export async function readKeySnapshot(store: ObjectStore, backup: string): Promise<KeySnapshot | ArchiveDamage> {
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
