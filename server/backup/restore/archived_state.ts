/**
 * Reads the parts of a cluster that live in its Raft log rather than in PostgreSQL from an archive: the configuration,
 * the API tokens and the key-value store. Each is checked against the node that is being restored.
 *
 * @module
 */
import { ArchiveDamage, type RestorePlan } from "../../../pg/backup/archive/mod.ts";
import type { RestoredCluster } from "../../members/restored.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { replicatedValuesOf } from "../../platform/config/sections/replicated.ts";
import { changedBackupTexts } from "../../platform/config/shared_settings.ts";
import { findResourceConflict, measureMachine } from "../../postgres/tuning.ts";
import { readClusterPast } from "../repository/cluster_records.ts";
import { readKvSnapshot } from "../repository/kv_snapshot.ts";
import type { PreparedRestore } from "./preparation.ts";
import { restoredClusterOf } from "./restored_cluster.ts";
import { infoNote, type RestoreNote, warningNote } from "./summary.ts";

/** Reads the backup's key-value store. If it is damaged, the restore continues without it. */
export async function readKeyValues(
  { raft }: NodeConfig,
  { store, backup }: RestorePlan,
): Promise<{ commands: Uint8Array[]; note: RestoreNote }> {
  const snapshot = await readKvSnapshot(store, backup.id);
  if (snapshot instanceof ArchiveDamage) {
    const text = "the key-value store cannot be restored from this backup. Use --from to select an older backup. " +
      `${snapshot.message}`;
    return { commands: [], note: warningNote(text) };
  }
  const commands = [...snapshot.commands];
  // Each command has to fit into one entry of the new cluster's Raft log.
  if (commands.some(({ length }) => length >= raft.maxEntrySizeBytes)) {
    throw new Error(
      "The saved key-value store has entries that exceed this node's size limit. Increase max_entry_size in [raft]",
    );
  }
  const time = new Date(backup.endedAtMs).toISOString();
  return { commands, note: infoNote(`Restored the key-value store as it was at ${time}; keys: ${snapshot.count}`) };
}

/**
 * Determines the new cluster's configuration as of a time, and checks that it fits this machine.
 *
 * @param flags The names of the settings that were given on the command line.
 */
export async function readRestoredCluster(
  config: NodeConfig,
  { plan, manifest, destination, isSameCluster }: PreparedRestore,
  flags: readonly string[],
  atMs: number,
): Promise<{ cluster: RestoredCluster; notes: RestoreNote[] }> {
  const { parameters, hba } = config.postgresql;
  const restored = restoredClusterOf({
    // A restored database is never older than the end of its backup, so neither is its configuration.
    past: await readClusterPast(plan.store, Math.max(atMs, plan.backup.endedAtMs)),
    ofBackup: manifest.config,
    local: {
      parameters: Object.fromEntries(parameters),
      hba,
      cluster: replicatedValuesOf(config.cluster),
    },
    encrypts: config.backup.encrypt,
    backupTexts: isSameCluster ? changedBackupTexts(config) : {},
    flags,
  });

  const conflict = findResourceConflict(
    await measureMachine(config, destination.binaries),
    restored.cluster.parameters,
  );
  if (conflict === null) return restored;
  const text = `This host does not meet the requirements of the restored configuration: ${conflict.text}`;
  if (conflict.isFatal) {
    throw new Error(`${text}. Fix this on the host, or add --set postgresql.parameters.${conflict.setting}`);
  }
  return {
    ...restored,
    notes: [...restored.notes, warningNote(`${text}. After the cluster starts, run pgraft ctl config tune --all`)],
  };
}

/**
 * Throws if the restore would turn encryption off without being told to. The old cluster may have had that setting from
 * another node's file, and the new one takes a backup immediately.
 */
export async function refuseLostEncryption(
  { backup }: NodeConfig,
  { store }: RestorePlan,
  flags: readonly string[],
): Promise<void> {
  // A configured key file turns encryption on. One that is given as a flag applies only to this restore.
  const hasPermanentKeyFile = backup.keyFile !== null && !flags.includes("backup.key_file");
  const isDecided = backup.encrypt || flags.includes("backup.encrypt") || hasPermanentKeyFile;
  if (isDecided) return;

  const { newest } = await readClusterPast(store, Infinity);
  if (!newest?.encrypts) return;
  throw new Error(
    "The original cluster encrypted its backups, but encryption is disabled on this node. " +
      "Set encrypt = true in [backup], or add --backup-encrypt=false",
  );
}
