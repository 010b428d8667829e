/**
 * Prepares a machine that has no pgraft configuration for a restore. It does the work of `pgraft init`, but takes the
 * cluster's name, superuser and encryption setting from the archive.
 *
 * @module
 */
import { dirname } from "node:path";
import type { BackupKey } from "../../../pg/backup/archive/mod.ts";
import { readPlannedManifest } from "../../../pg/backup/postgres/mod.ts";
import { removeBootstrapFile } from "../../members/bootstrap.ts";
import { initFirstNode } from "../../members/local/init.ts";
import { checkInitDirectory, checkNewNode } from "../../members/local/init_checks.ts";
import { firstNodeSettings, INIT_FILES, type NodeChoices } from "../../members/local/init_settings.ts";
import { cacheBackupSetup, withCachedCredentials } from "../../platform/config/backup_setup.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readRestoreKeys, storeKeys } from "../key_files.ts";
import { readClusterPast } from "../repository/cluster_records.ts";
import { accessRepository } from "../repository/repository.ts";
import { findRestorePlan } from "./find_plan.ts";
import { type NamedSecrets, withNamedSecrets } from "./named_secrets.ts";
import type { RestoreOptions } from "./preparation.ts";

/** A node that was set up for a restore. */
export interface RestoringNode {
  /** Null in a dry run. It names the repository to restore from, even if the written file does not. */
  readonly config: NodeConfig | null;
  readonly notes: readonly string[];
}

/** What the archive says about the cluster that is to be restored. */
interface FormerCluster {
  readonly keys: readonly BackupKey[];
  readonly notes: readonly string[];
  readonly formerName: string;
  readonly superuser: string;
  readonly encrypts: boolean;
}

async function inspectArchive(config: NodeConfig, repository: string, options: RestoreOptions): Promise<FormerCluster> {
  const keys = await readRestoreKeys(config);
  using access = await accessRepository(repository, config.backup, options.signal);
  const { plan, notes, identity } = await findRestorePlan(access, keys, options);
  const { superuser } = await readPlannedManifest(plan);
  const { newest } = await readClusterPast(plan.store, Infinity);
  // If the record is lost, assume encryption, so that encrypted backups never continue unencrypted.
  const encrypts = newest?.encrypts ?? true;
  return { keys, notes, formerName: identity.cluster, superuser, encrypts };
}

/** Returns the settings for the node's new file: the operator's, with defaults from the former cluster. */
function settingsToSave(requested: NodeChoices, former: FormerCluster, clusterName: string): NodeChoices["settings"] {
  const isRenamed = clusterName !== former.formerName;
  const saved = Object.entries(requested.settings).filter(([setting]) => {
    // These files are present only for this restore.
    if (setting === "backup.key_file" || setting === "backup.s3_credentials_file") return false;
    // A cluster of another name may not write to this repository.
    return !(isRenamed && setting.startsWith("backup."));
  });
  return {
    "cluster.name": clusterName,
    "postgresql.superuser": former.superuser,
    "backup.encrypt": String(former.encrypts),
    ...Object.fromEntries(saved),
  };
}

/**
 * Writes the files of a first node. It reads the archive first, so a wrong repository, key or time changes nothing. A
 * process that started as root runs as the node's user afterwards.
 */
export async function setUpForRestore(
  requested: NodeChoices,
  secrets: NamedSecrets,
  options: RestoreOptions,
): Promise<RestoringNode> {
  const choices = { ...requested, isRestored: true };
  await checkInitDirectory(choices.directory);
  const planned = await checkNewNode(firstNodeSettings(choices, ["all"]));
  const { backup } = planned;
  if (backup.repository === null) {
    throw new Error("--repository is required, because this host has no pgraft configuration");
  }

  const repository = backup.repository;
  const inspect = (config: NodeConfig): Promise<FormerCluster> => inspectArchive(config, repository, options);
  // The node has no directory yet, so the secrets are copied to the system's temporary directory.
  const former = await withNamedSecrets(planned, secrets, null, inspect);
  if (options.isDryRun) {
    const done = "Dry run: the backup key is valid, and the repository covers the recovery target. " +
      "The PostgreSQL version and disk space were not checked.";
    return { config: null, notes: [...former.notes, done] };
  }

  const { formerName, keys } = former;
  const name = requested.settings["cluster.name"] ?? formerName;
  const settings = settingsToSave(requested, former, name);
  const { config, configFile } = await initFirstNode({ ...choices, settings }, ["all"], []);
  // If the restore fails, starting the node must not bootstrap an empty database.
  await removeBootstrapFile(config);
  await storeKeys(config.node.dataDir, keys);
  // The node shares the credentials with its cluster, so the other nodes need none.
  const credentials = secrets.s3CredentialsFile ?? null;
  await cacheBackupSetup(config.node.dataDir, { texts: {}, credentials });

  // The restore needs the requested backup settings, which the file of a renamed cluster omits. It no longer needs the
  // key file, because the keys are now stored in the node's directory.
  const restoring = { ...config, backup: { ...backup, keyFile: null, encrypt: config.backup.encrypt } };
  return {
    config: credentials === null ? restoring : withCachedCredentials(restoring),
    notes: [
      `Wrote the configuration of ${name}, a new cluster secret and a new certificate authority to ` +
      `${dirname(configFile)}. Clients that verify the server certificate need the new ` +
      `${INIT_FILES.caCertificates}`,
      "Standalone routers do not trust the new certificate authority. For each, run pgraft ctl token router NAME " +
      "with a new name once all nodes have joined. Run the printed pgraft router init on its host, and restart it",
      name === formerName
        ? `Backups will continue in a new archive in ${backup.repository}`
        : `Backups are disabled for this cluster, because ${backup.repository} belongs to the cluster ${formerName}`,
    ],
  };
}
