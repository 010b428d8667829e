/**
 * Opens a repository for the `pgraft archive` commands. They need only the repository and its keys, so the data stays
 * accessible without a node or PostgreSQL.
 *
 * @module
 */
import { type BackupKey, type ObjectStore, withKeys } from "../../../pg/backup/archive/mod.ts";
import type { BackupProgress } from "../../../pg/backup/postgres/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readConfiguredKeys, readStoredKeys } from "../key_files.ts";
import { requireArchives } from "../repository/archives.ts";
import type { Waivers } from "../repository/envelope.ts";
import { accessRepository, openForRestore, type RepositoryAccess } from "../repository/repository.ts";

/** Where the archives and their keys are. */
export interface ArchiveSource {
  readonly backup: NodeConfig["backup"];
  /** A node's directory, which has its keys. It need not exist. */
  readonly dataDir: string;
  readonly signal: AbortSignal;
}

/** Which archives to read, and what to trust. */
export interface ArchiveChoice extends Waivers {
  /** An archive's ID, or null for all archives. */
  readonly archive: string | null;
}

/** Connects to the repository. The caller disposes of the result. Passing `onProgress` enables retries in an outage. */
export function accessSource(
  { backup, signal }: ArchiveSource,
  onProgress?: BackupProgress,
): Promise<RepositoryAccess> {
  if (backup.repository === null) {
    throw new Error("No backup repository is specified. Use --repository, or set repository in [backup]");
  }
  return accessRepository(backup.repository, backup, signal, onProgress);
}

/** Merges the node's stored keys with the key file's. The file's last key becomes the active one if it is new. */
export async function readSourceKeys({ backup, dataDir }: ArchiveSource): Promise<readonly BackupKey[]> {
  const { keyFile } = backup;
  const stored = await readStoredKeys(dataDir).catch((error) => {
    // A user who supplies a key file need not be allowed to read the node's own.
    if (keyFile !== null && error instanceof Deno.errors.PermissionDenied) return [];
    throw error;
  });
  return withKeys(stored, await readConfiguredKeys(keyFile), { replaces: true });
}

/** The wanted archives of a repository, oldest first. */
export async function chooseArchives(
  access: RepositoryAccess,
  source: ArchiveSource,
  choice: ArchiveChoice,
): Promise<{ readonly id: string; readonly store: ObjectStore }[]> {
  const keys = await readSourceKeys(source);
  const repository = openForRestore(access, keys, choice);
  const ids = await requireArchives(access, repository, choice.archive);
  const chosen = choice.archive === null ? ids : [choice.archive];
  return chosen.map((id) => ({ id, store: repository.archive(id) }));
}
