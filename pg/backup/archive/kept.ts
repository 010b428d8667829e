/**
 * Records in the repository which backups an operator keeps permanently. Retention reads that from the replicated
 * state, but the state forgets an archive at a restore, a recovery or a lost claim, and catalog entries never change.
 *
 * @module
 */
import { destroy } from "../../../base/mod.ts";
import { readCatalogEntry } from "./content.ts";
import { KEPT_FOLDER } from "./layout.ts";
import { nullIfDamaged, type ObjectStore } from "./object_store.ts";
import type { KeptBackup, WalArchive } from "./types.ts";

export function keptBackupIds({ backups }: WalArchive): string[] {
  return backups.filter(({ isKept }) => isKept).map(({ id }) => id);
}

/** Marks one backup as kept. The caller must own the archive. */
export async function createKeptMark(store: ObjectStore, id: string): Promise<void> {
  await store.create(`${KEPT_FOLDER}/${id}`, new Uint8Array());
}

/** Leaves an empty object for each kept backup, and none for any other. The caller must own the archive. */
export async function updateKeptMarks(store: ObjectStore, archive: WalArchive): Promise<void> {
  const kept = new Set(keptBackupIds(archive));
  const marked = new Set(await store.list(KEPT_FOLDER));
  for (const id of kept.difference(marked)) await createKeptMark(store, id);
  for (const id of marked.difference(kept)) {
    await destroy(`Unmarking backup ${id} as kept`, { kind: "unwanted" }, () => store.remove(`${KEPT_FOLDER}/${id}`));
  }
}

/** Reads the kept backups, oldest first. One whose entry can't be read, as with a retired key, has no name. */
export async function readKeptBackups(store: ObjectStore): Promise<KeptBackup[]> {
  const kept: KeptBackup[] = [];
  for (const id of await store.list(KEPT_FOLDER)) {
    const entry = await readCatalogEntry(store, id).catch(nullIfDamaged);
    kept.push({ id, name: entry?.name ?? null });
  }
  return kept;
}

/** Names a kept backup for an operator. */
export function describeKept({ id, name }: KeptBackup): string {
  return name === null ? id : `${name} (${id})`;
}
