import { dirname } from "node:path";
import { present } from "../../../base/mod.ts";
import type { BackupKey } from "../../../pg/backup/archive/mod.ts";
import { readPlannedManifest } from "../../../pg/backup/postgres/mod.ts";
import { removeBootstrapFile } from "../../members/bootstrap.ts";
import { checkInitDirectory, checkNewNode, initFirstNode } from "../../members/init.ts";
import { firstNodeSettings, INIT_FILES, type NodeChoices } from "../../members/local/init_settings.ts";
import { keepBackupSetup, withKeptCredentials } from "../../platform/config/backup_setup.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readClusterPast } from "../repository/cluster_records.ts";
import { findRestorePlan } from "../repository/find_plan.ts";
import { readRestoreKeys, storeKeys } from "../member.ts";
import { type NamedSecrets, withNamedSecrets } from "./named_secrets.ts";
import type { RestoreOptions } from "./restore.ts";
import { accessRepository } from "../repository/repository.ts";

/** A node that was set up for a restore. */
export interface RestoringNode {
  /** Null in a dry run. It names the target to restore from, even if the file does not. */
  readonly config: NodeConfig | null;
  readonly notes: readonly string[];
}

/** What the archive says of the cluster that it is to give back. */
interface FormerCluster {
  readonly keys: readonly BackupKey[];
  readonly notes: readonly string[];
  readonly former: string;
  readonly superuser: string;
  readonly encrypts: boolean;
}

async function inspectArchive(config: NodeConfig, target: string, options: RestoreOptions): Promise<FormerCluster> {
  const keys = await readRestoreKeys(config);
  using access = await accessRepository(target, config.backup, options.signal);
  const { plan, notes, identity } = await findRestorePlan(access, keys, options);
  const { superuser } = await readPlannedManifest(plan);
  // In doubt, what was encrypted must not go on in clear.
  const encrypts = (await readClusterPast(plan.store, Infinity)).newest?.encrypts ?? true;
  return { keys, notes, former: identity.cluster, superuser, encrypts };
}

/**
 * Writes the files of a first node as `pgraft init` does, with the names that the archive has. It reads the archive
 * first, so a wrong target, key or time changes nothing. Root is the node's user afterwards.
 */
export async function setUpForRestore(
  given: NodeChoices,
  secrets: NamedSecrets,
  options: RestoreOptions,
): Promise<RestoringNode> {
  const choices = { ...given, isRestored: true };
  await checkInitDirectory(choices.directory);
  const planned = await checkNewNode(firstNodeSettings(choices, ["all"]));
  const { backup } = planned;
  if (backup.target === null) {
    throw new Error("This machine has no configuration, so no archive is named: give --target");
  }
  const { keys, notes, former, superuser, encrypts } = await withNamedSecrets(
    planned,
    secrets,
    null,
    (config) => inspectArchive(config, present(backup.target, "a target"), options),
  );
  if (options.isDryRun) {
    const done = "Dry run: the key fits, and the target has that state. The version and the room were not checked.";
    return { config: null, notes: [...notes, done] };
  }
  const name = given.settings["cluster.name"] ?? former;
  // Those files go back into their safe, and a cluster of another name may not write to this target.
  const named = ["backup.key_file", "backup.s3_credentials_file"];
  const kept = Object.entries(given.settings).filter(([setting]) =>
    !named.includes(setting) && (name === former || !setting.startsWith("backup."))
  );
  const settings = {
    "cluster.name": name,
    "postgresql.superuser": superuser,
    "backup.encrypt": String(encrypts),
    ...Object.fromEntries(kept),
  };
  const { config, configFile } = await initFirstNode({ ...choices, settings }, ["all"], []);
  // If the restore fails, a start must not found an empty database.
  await removeBootstrapFile(config);
  await storeKeys(config.node.dataDir, keys);
  // The node gives them to its cluster, so the others need none of their own.
  const credentials = secrets.s3CredentialsFile ?? null;
  await keepBackupSetup(config.node.dataDir, { texts: {}, credentials });
  const restoring = { ...config, backup: { ...backup, keyFile: null, encrypt: config.backup.encrypt } };
  return {
    config: credentials === null ? restoring : withKeptCredentials(restoring),
    notes: [
      `Wrote the configuration of ${name}, a new secret and a new certificate authority to ${dirname(configFile)}. ` +
      `Clients that verify the server need its ${INIT_FILES.caCertificates}`,
      name === former
        ? `Backups go on to ${backup.target}, in a new archive`
        : `This cluster makes no backups, because ${backup.target} belongs to ${former}`,
    ],
  };
}
