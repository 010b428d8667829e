/**
 * Moves an archive to another repository. The operator copies the files with any tool, so the copy may be of any age,
 * and may have been taken while the archive changed. A move has three steps:
 *
 * 1. {@linkcode prepareMove} checks that the copy is recent enough, and completes its claims.
 * 2. The command `move` records the new location in the Raft log, and archiving continues there.
 * 3. An audit finds out what the copy lacks. Until then, {@linkcode isUnauditedCopy} keeps the status from calling
 *    anything restorable.
 *
 * @module
 */
import { intactBackups } from "./catalog.ts";
import { completeClaims } from "./claims.ts";
import { readArchiveContent } from "./content.ts";
import { listCatalog } from "./layout.ts";
import { nullIfDamaged, type ObjectStore } from "./object_store.ts";
import { plansOf } from "./restore_plan.ts";
import type { Leftovers, RepositoryLocation, WalArchive } from "./types.ts";

/** Whether two locations are the same repository, as opposed to a repository and its copy. */
export function isSameLocation(a: RepositoryLocation, b: RepositoryLocation): boolean {
  return a.target === b.target && a.endpoint === b.endpoint;
}

/** Whether the archive has moved, and nothing is known yet about what its new location contains. */
export function isUnauditedCopy({ movedAtClaim, auditedAtMs }: WalArchive): boolean {
  return movedAtClaim !== undefined && auditedAtMs === null;
}

/** Whether a copy can restore the oldest backup of the recovery window. Later ones are more likely to be missing. */
async function hasOldestBackup(copy: ObjectStore, archive: WalArchive): Promise<boolean> {
  const oldest = intactBackups(archive).find(({ isAbandoned, isStandalone, hasOldKey }) =>
    !isAbandoned && !isStandalone && !hasOldKey
  );
  if (!oldest) return true;
  const content = await readArchiveContent(copy, () => oldest).catch(nullIfDamaged);
  return content !== null && plansOf(content, { kind: "latest" }).some(({ backup }) => backup.id === oldest.id);
}

/**
 * Prepares a copy for the command `move`.
 *
 * @returns The backups and claims that the cluster has deleted since the copy was taken, so that it deletes them there
 * too. Null, with the copy unchanged, if it is too old or incomplete: retention would then delete the only backups that
 * it can restore.
 */
export async function prepareMove(copy: ObjectStore, archive: WalArchive): Promise<Leftovers | null> {
  if (!await hasOldestBackup(copy, archive)) return null;
  const expiredClaims = await completeClaims(copy, archive);
  const currentIds = new Set(archive.backups.map(({ id }) => id));
  const copiedIds = await listCatalog(copy);
  return { expiredClaims, garbage: copiedIds.filter((id) => !currentIds.has(id)) };
}
