/**
 * `pgraft restore`: restores an empty node from the repository, so that it bootstraps a new cluster at its next start.
 * Besides the database, it restores the cluster's configuration, API tokens and key-value store. The checks run before
 * any data is unpacked, and a dry run stops after them.
 *
 * @module
 */
import { join } from "node:path";
import { writePrivateFile } from "../../../base/mod.ts";
import type { RestorePlan } from "../../../pg/backup/archive/mod.ts";
import { checkDestination, installRestore, restoreDatabase } from "../../../pg/backup/postgres/mod.ts";
import { lockLocalNode } from "../../members/local/node_access.ts";
import { markRestored } from "../../members/restored.ts";
import { BACKUP_CREDENTIALS_FILE } from "../../platform/config/backup_setup.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readSecretFile } from "../../platform/config/secret_file.ts";
import { storeKeys } from "../key_files.ts";
import type { RestoreChoice } from "./archive_search.ts";
import { readKeyValues, readRestoredCluster, refuseLostEncryption } from "./archived_state.ts";
import { refuseRunningMembers, refuseUsedNode, runRestorePreflight } from "./preflight.ts";
import { type PreparedRestore, prepareRestore, type RestoreOptions } from "./preparation.ts";
import { describeState, formatNote } from "./summary.ts";

const NOT_RESTORED =
  "Not restored: cluster membership, the replicated log, scheduled jobs, Raft timing settings, archive_* " +
  "parameters, router.public_host, and backup settings such as the schedule and retention";

/** Options of {@linkcode restoreLocalNode}. */
export interface BootstrapOptions extends RestoreOptions {
  /** Whether the command runs before each start of each node, as in a container. */
  readonly isIfEmpty: boolean;
  /** The names of the settings that were given as flags. */
  readonly flags: readonly string[];
}

/** What a restore has done. */
export interface RestoreOutcome {
  /** One sentence for each line. */
  readonly lines: readonly string[];
  /** Whether the node bootstraps a cluster at its next start. */
  readonly isRestored: boolean;
}

/** The time whose configuration is restored. If it is not exact, only the replay can tell the real one. */
interface ConfigurationTime {
  readonly atMs: number;
  readonly isExact: boolean;
}

function configurationTimeOf(
  { stop, backup }: RestorePlan,
  { timeline, allowShort }: RestoreChoice,
): ConfigurationTime {
  if (stop.kind === "time") return { atMs: stop.atMs, isExact: true };

  // The latest state has no time limit, because an idle cluster's configuration may have changed after its last WAL.
  const reachesEndOfArchive = stop.kind === "latest" && !timeline && !allowShort;
  if (reachesEndOfArchive) return { atMs: Infinity, isExact: true };

  // Replay may stop anywhere after the base backup, so use the end of the backup as a first estimate.
  return { atMs: backup.endedAtMs, isExact: false };
}

/** Saves the backup keys on the node, and the S3 credentials if the new cluster will use the same repository. */
async function saveSecrets({ node, backup }: NodeConfig, { keys, isSameCluster }: PreparedRestore): Promise<void> {
  await storeKeys(node.dataDir, keys);
  if (!isSameCluster || backup.s3CredentialsFile === null) return;
  await writePrivateFile(join(node.dataDir, BACKUP_CREDENTIALS_FILE), await readSecretFile(backup.s3CredentialsFile));
}

/** Restores the first node of a new cluster. On the other nodes it only checks that they are empty. */
export async function restoreLocalNode(config: NodeConfig, options: BootstrapOptions): Promise<RestoreOutcome> {
  const { isIfEmpty, flags } = options;
  const { postgresql } = config;
  const decision = await runRestorePreflight(config, options);
  if (decision.kind === "skip") return { lines: [decision.reason], isRestored: false };

  using stack = new DisposableStack();
  const prepared = await prepareRestore(config, options, stack);
  const { plan, manifest, instance } = prepared;
  const destination = { ...prepared.destination, purpose: "node", dataDir: instance.data.staging } as const;
  if (manifest.superuser !== postgresql.superuser) {
    throw new Error(`The backup's superuser is ${manifest.superuser}. Set superuser in [postgresql] to that name`);
  }

  await checkDestination(manifest, destination);
  await refuseLostEncryption(config, plan, flags);
  const keyValues = await readKeyValues(config, plan);
  const time = configurationTimeOf(plan, options);
  let restored = await readRestoredCluster(config, prepared, flags, time.atMs);
  if (options.isDryRun) {
    const warnings = [...restored.notes, keyValues.note].filter(({ level }) => level === "warning");
    return {
      lines: [...warnings.map(formatNote), "Dry run: the backup can be restored on this node."],
      isRestored: false,
    };
  }

  using _lock = await lockLocalNode(config);
  // The node may have been started between the first check and the lock.
  await refuseUsedNode(config);
  await saveSecrets(config, prepared);
  // Mark the node before the data is installed, so that a crash cannot leave restored data without its configuration.
  await markRestored(config, restored.cluster, keyValues.commands);

  const reached = await installRestore(instance.data, plan, destination, async (dataDir) => {
    const state = await restoreDatabase(plan, manifest, { ...destination, dataDir });
    // Nodes that still have their data may have been started together with this one.
    if (isIfEmpty) await refuseRunningMembers(config);
    if (time.isExact) return state;

    // The replay has revealed the time of the restored state, and so which configuration belongs to it.
    restored = await readRestoredCluster(config, prepared, flags, state.atMs ?? time.atMs);
    await markRestored(config, restored.cluster, keyValues.commands);
    return state;
  });
  const notes = [...restored.notes, keyValues.note].map(formatNote);
  return { lines: [describeState(reached, plan), ...notes, NOT_RESTORED], isRestored: true };
}
