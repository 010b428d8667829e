/**
 * The manifest of a base backup, which describes the data directory. The contents of the files are in the backup's
 * parts (`part.ts`). The catalog entry holds the manifest's digest, which binds the two together.
 *
 * @module
 */
import * as v from "valibot";
import { hash } from "node:crypto";
import { encodeJson } from "../../../base/mod.ts";
import type { ConfigVersion } from "../../cluster/mod.ts";
import type { BackupListing } from "../../instance/mod.ts";
import {
  ArchiveDamage,
  backupKeys,
  type BaseBackup,
  type ObjectStore,
  readAnyCopy,
  readObject,
  type RestorePlan,
} from "../archive/mod.ts";

/** Everything about a backup except its files' contents. An incremental backup lists the unchanged files too. */
export interface BackupManifest extends BackupListing {
  readonly major: number;
  readonly superuser: string;
  readonly hasChecksums: boolean;
  /** By database OID, the transaction that last changed its row in `pg_database`. */
  readonly databases: Readonly<Record<string, string>>;
  /** The names by database OID, so that one database can be restored alone. */
  readonly databaseNames: Readonly<Record<string, string>>;
  /** The cluster's parameters and pg_hba rules, for the cluster that is bootstrapped from it. */
  readonly config: Pick<ConfigVersion, "parameters" | "hba"> | null;
  /** The text of `backup_label`. */
  readonly label: string;
  /** The number of objects that hold the contents of the files. */
  readonly parts: number;
}

const COUNT = v.pipe(v.number(), v.safeInteger(), v.minValue(0));
const MANIFEST = v.pipe(
  v.string(),
  v.parseJson(),
  v.object({
    directories: v.array(v.string()),
    tablespaces: v.array(v.object({ path: v.string(), location: v.string() })),
    files: v.array(v.object({ path: v.string(), bytes: COUNT })),
    major: COUNT,
    superuser: v.string(),
    hasChecksums: v.boolean(),
    databases: v.record(v.string(), v.string()),
    databaseNames: v.record(v.string(), v.string()),
    config: v.nullable(v.object({
      parameters: v.record(v.string(), v.string()),
      hba: v.array(v.object({ name: v.string(), rule: v.string() })),
    })),
    label: v.string(),
    parts: COUNT,
  }),
);

/** Stores a backup's manifest twice, since no part is of use without it. Returns its digest for the catalog. */
export async function createManifest(store: ObjectStore, id: string, manifest: BackupManifest): Promise<string> {
  const bytes = encodeJson(manifest);
  await store.create(backupKeys(id).manifest, bytes);
  await store.create(backupKeys(id).manifestCopy, bytes);
  return hash("sha256", bytes);
}

/** Reads the manifest that a backup's entry in the catalog names, or its copy if it is missing or damaged. */
export async function readManifest(
  store: ObjectStore,
  { id, manifestDigest }: Pick<BaseBackup, "id" | "manifestDigest">,
): Promise<BackupManifest> {
  const { manifest, manifestCopy } = backupKeys(id);
  return await readAnyCopy([manifest, manifestCopy], (key) => readManifestAt(store, key, manifestDigest));
}

/** Reads the manifest of the last backup in a plan's chain, which lists all files to restore. */
export function readPlannedManifest({ store, backup }: RestorePlan): Promise<BackupManifest> {
  return readManifest(store, backup);
}

async function readManifestAt(store: ObjectStore, key: string, manifestDigest: string): Promise<BackupManifest> {
  const bytes = await readObject(store, key);
  if (hash("sha256", bytes) !== manifestDigest) {
    throw new ArchiveDamage(
      `The object ${key} does not match the backup catalog and may be forged. ` +
        "Check who has write access to the repository, and take a full backup",
    );
  }
  // The digest matches, so a parse failure indicates an unknown format rather than damage.
  const { success, output } = v.safeParse(MANIFEST, new TextDecoder().decode(bytes));
  if (success) return output;
  throw new Error(`The backup manifest ${key} has an unsupported format. Upgrade pgraft, or use another backup`);
}
