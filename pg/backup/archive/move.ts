/**
 * Continues an archive in a copy of its repository. The copy may be of any age, and may have been taken while the
 * archive changed.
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
 * Prepares a copy for the command `move`, and returns what it has in excess. Returns null, and changes nothing, if the
 * copy is too old or incomplete to continue: retention would then delete the only backups that it can restore.
 */
export async function prepareMove(copy: ObjectStore, archive: WalArchive): Promise<Leftovers | null> {
  if (!await hasOldestBackup(copy, archive)) return null;
  const expiredClaims = await completeClaims(copy, archive);
  const known = new Set(archive.backups.map(({ id }) => id));
  return { expiredClaims, garbage: (await listCatalog(copy)).filter((id) => !known.has(id)) };
}
