/**
 * `pgraft restore`: restores an empty node from the repository, so that it bootstraps a new cluster at its next start.
 * Besides the database, it restores the cluster's configuration, API tokens and key-value store. The checks run before
 * any data is unpacked, and a dry run stops after them.
 *
 * @module
 */
import { join } from "node:path";
import { formatLsn, writePrivateFile } from "../../../base/mod.ts";
import { ArchiveDamage, type BackupKey, type RestorePlan } from "../../../pg/backup/archive/mod.ts";
import {
  type BackupManifest,
  checkDestination,
  installRestore,
  readPlannedManifest,
  type RecoveredState,
  removeTemporaryInstance,
  restoreDatabase,
  type TemporaryServerOptions,
} from "../../../pg/backup/postgres/mod.ts";
import { createInstance, type Instance, rememberBinaries } from "../../../pg/instance/mod.ts";
import { resolveNodeBinaries } from "../../ha/postgres/binaries.ts";
import { instanceOptions } from "../../ha/postgres/options.ts";
import { measureMachine } from "../../ha/postgres/resources.ts";
import { findResourceConflict } from "../../ha/postgres/tuning.ts";
import { tryToRenewCertificate } from "../../members/credentials/node_certificate.ts";
import { lockLocalNode } from "../../members/local/commands.ts";
import { markRestored } from "../../members/restored.ts";
import { BACKUP_CREDENTIALS_FILE } from "../../platform/config/backup_setup.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readSecretFile } from "../../platform/config/secret_file.ts";
import { changedBackupTexts } from "../../platform/config/shared_settings.ts";
import { readRestoreKeys, storeKeys } from "../key_files.ts";
import type { RestoreChoice } from "../repository/archive_search.ts";
import { readClusterPast } from "../repository/cluster_records.ts";
import { findRestorePlan } from "../repository/find_plan.ts";
import { readKvSnapshot } from "../repository/kv_snapshot.ts";
import { accessRepository } from "../repository/repository.ts";
import { lockRestore, temporaryDestinationOf } from "../scratch_directories.ts";
import { refuseRunningMembers, refuseUsedNode, whySkipRestore } from "./preflight.ts";
import { formatNote, infoNote, restoredClusterOf, type RestoreNote, warningNote } from "./restored_cluster.ts";

const NOT_RESTORED =
  "Not restored: the members, the replicated log, scheduled jobs, Raft's timing, the archive_* parameters, and the settings of backups, such as their schedule and retention";

/** Options for the restore of a node. */
export interface RestoreOptions extends RestoreChoice {
  /** Whether this node bootstraps the cluster, whatever its ID. */
  readonly isHere: boolean;
  readonly isDryRun: boolean;
  readonly signal: AbortSignal;
  readonly onProgress: (text: string) => void;
}

interface Prepared {
  readonly keys: readonly BackupKey[];
  /** A cluster of another name is a rehearsal, which does not write to the repository. */
  readonly isSameCluster: boolean;
  readonly plan: RestorePlan;
  readonly manifest: BackupManifest;
  readonly instance: Instance;
  readonly destination: TemporaryServerOptions;
}

/** Plans the restore and finds the PostgreSQL binaries. `stack` takes ownership of the connection and the lock. */
async function prepare(
  config: NodeConfig,
  { signal, onProgress, ...choice }: RestoreOptions,
  stack: DisposableStack,
): Promise<Prepared> {
  const { backup, postgresql, node } = config;
  if (!postgresql.managed) throw new Error("This node is a witness: restore on one with PostgreSQL");
  if (backup.target === null) throw new Error("No archive is named: give --target, or set target in [backup]");

  const keys = await readRestoreKeys(config);
  const { plan, notes, identity } = await findRestorePlan(
    stack.use(await accessRepository(backup.target, backup, signal, onProgress)),
    keys,
    choice,
  );
  for (const note of notes) onProgress(note);
  const manifest = await readPlannedManifest(plan);

  const version = postgresql.binDir === null ? manifest.major : null;
  const binaries = await resolveNodeBinaries(
    { ...config, postgresql: { ...postgresql, version } },
    () => Deno.mkdir(node.dataDir, { recursive: true, mode: 0o700 }),
  );
  // After pgraft init the certificate is in the data directory, which the operator has just moved away.
  const renewalProblem = await tryToRenewCertificate(config);
  if (renewalProblem !== null) onProgress(renewalProblem);
  const instance = await createInstance(
    instanceOptions(config, { binaries, log: (_level, message) => onProgress(message) }),
  );

  const destination = {
    ...await temporaryDestinationOf(config, { instance, binaries }, "preview"),
    signal,
    onProgress,
  };
  await lockRestore(destination, stack);
  await removeTemporaryInstance(destination.dataDir);
  // The container image configures a version for an empty volume, before the backup's version is known.
  if ((postgresql.version ?? binaries.major) !== binaries.major) await rememberBinaries(instance.data.runDir, binaries);
  return { keys, isSameCluster: identity.cluster === config.cluster.name, plan, manifest, instance, destination };
}

/** Describes the state that a recovery has reached. */
export function describeState(
  { lsn, atMs }: RecoveredState,
  { backup, stretch, stop, mayEndEarly }: RestorePlan,
): string {
  if (atMs !== null) return `Restored to ${formatLsn(lsn)}, with the last commit at ${new Date(atMs).toISOString()}`;

  // No commit was replayed. An LSN or an early end has no time, so only the backup's start is certain in those cases.
  let reachedMs = 0;
  if (!mayEndEarly && stop.kind === "latest") reachedMs = stretch.atMs;
  if (!mayEndEarly && stop.kind === "time") reachedMs = Math.min(stretch.atMs, stop.atMs);
  const upTo = new Date(Math.max(backup.startedAtMs, reachedMs)).toISOString();
  return `Restored to ${formatLsn(lsn)}, with all commits up to ${upTo}`;
}

/** Reads the backup's key-value store. If it is damaged, the restore continues without it. */
async function readKeyValues(
  { raft }: NodeConfig,
  { store, backup }: RestorePlan,
): Promise<{ commands: Uint8Array[]; note: RestoreNote }> {
  const snapshot = await readKvSnapshot(store, backup.id);
  if (snapshot instanceof ArchiveDamage) {
    const text = `the key-value store is not restored; --from takes that of an older backup. ${snapshot.message}`;
    return { commands: [], note: warningNote(text) };
  }
  const commands = [...snapshot.commands];
  if (commands.some(({ length }) => length >= raft.maxEntrySizeBytes)) {
    throw new Error("The key-value store needs larger entries than this node takes: raise max_entry_size in [raft]");
  }
  const time = new Date(backup.endedAtMs).toISOString();
  return { commands, note: infoNote(`Restored the key-value store as it was at ${time}; keys: ${snapshot.count}`) };
}

/**
 * Returns the time whose configuration is to be restored, or null if only the replay can tell. For the latest state it
 * is unlimited, because an idle cluster's configuration may have changed after its last WAL.
 */
function timeOf({ stop }: RestorePlan, { timeline, allowShort }: RestoreChoice): number | null {
  if (stop.kind === "time") return stop.atMs;
  return stop.kind === "latest" && !timeline && !allowShort ? Infinity : null;
}

/** Determines the new cluster's configuration as of a time, and checks that it fits this machine. */
async function readRestoredCluster(
  config: NodeConfig,
  { plan, manifest, destination, isSameCluster }: Prepared,
  flags: readonly string[],
  atMs: number,
): Promise<ReturnType<typeof restoredClusterOf>> {
  const { synchronousMode, maximumLagBytes, failoverTimeoutMs, kvQuotaBytes, survive, preferredZone } = config.cluster;
  const { parameters, hba } = config.postgresql;
  const restored = restoredClusterOf({
    past: await readClusterPast(plan.store, Math.max(atMs, plan.backup.endedAtMs)),
    ofBackup: manifest.config,
    local: {
      parameters: Object.fromEntries(parameters),
      hba,
      cluster: { synchronousMode, maximumLagBytes, failoverTimeoutMs, kvQuotaBytes, survive, preferredZone },
    },
    encrypts: config.backup.encrypt,
    backupTexts: isSameCluster ? changedBackupTexts(config) : {},
    flags,
  });

  const misfit = findResourceConflict(await measureMachine(config, destination.binaries), restored.cluster.parameters);
  if (misfit === null) return restored;
  const text = `This machine has less than the cluster was set up for: ${misfit.text}`;
  if (misfit.isFatal) throw new Error(`${text}. Mend that, or add --set postgresql.parameters.${misfit.setting}`);
  return { ...restored, notes: [...restored.notes, warningNote(`${text}. Once it runs, run pgraft ctl tune --all`)] };
}

/**
 * Throws if the restore would turn encryption off without being told to. The old cluster may have had that setting from
 * another node's file, and the new one takes a backup immediately.
 */
async function refuseLostEncryption(
  { backup }: NodeConfig,
  { store }: RestorePlan,
  flags: readonly string[],
): Promise<void> {
  const hasPermanentKeyFile = backup.keyFile !== null && !flags.includes("backup.key_file");
  const isDecided = backup.encrypt || flags.includes("backup.encrypt") || hasPermanentKeyFile;
  if (isDecided || !(await readClusterPast(store, Infinity)).newest?.encrypts) return;
  throw new Error(
    "The former cluster encrypted its backups, and this node would not: set encrypt = true in [backup], or add --backup-encrypt=false",
  );
}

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

/** Restores the first node of a new cluster. On the other nodes it only checks that they are empty. */
export async function restoreLocalNode(config: NodeConfig, options: BootstrapOptions): Promise<RestoreOutcome> {
  const { isIfEmpty, flags } = options;
  const { node, postgresql } = config;
  const whySkipped = await whySkipRestore(config, options);
  if (whySkipped !== null) return { lines: [whySkipped], isRestored: false };

  using stack = new DisposableStack();
  const prepared = await prepare(config, options, stack);
  const { plan, manifest, instance } = prepared;
  const destination = { ...prepared.destination, purpose: "node", dataDir: instance.data.staging } as const;
  if (manifest.superuser !== postgresql.superuser) {
    throw new Error(`The backup's superuser is ${manifest.superuser}: set superuser in [postgresql] to that`);
  }

  await checkDestination(manifest, destination);
  await refuseLostEncryption(config, plan, flags);
  const keyValues = await readKeyValues(config, plan);
  const atMs = timeOf(plan, options);
  let restored = await readRestoredCluster(config, prepared, flags, atMs ?? 0);
  if (options.isDryRun) {
    const warnings = [...restored.notes, keyValues.note].filter(({ level }) => level === "warning");
    return { lines: [...warnings.map(formatNote), "Dry run: this can be restored here."], isRestored: false };
  }

  using _lock = await lockLocalNode(config);
  // The node may have been started between the first check and the lock.
  await refuseUsedNode(config);
  await storeKeys(node.dataDir, prepared.keys);
  const { s3CredentialsFile } = config.backup;
  if (prepared.isSameCluster && s3CredentialsFile !== null) {
    await writePrivateFile(join(node.dataDir, BACKUP_CREDENTIALS_FILE), await readSecretFile(s3CredentialsFile));
  }
  await markRestored(config, restored.cluster, keyValues.commands);

  const reached = await installRestore(instance.data, plan, destination, async (dataDir) => {
    const state = await restoreDatabase(plan, manifest, { ...destination, dataDir });
    // Nodes that still have their data may have been started together with this one.
    if (isIfEmpty) await refuseRunningMembers(config);
    if (atMs !== null) return state;

    // The replay has revealed the time of the restored state, and so which configuration belongs to it.
    restored = await readRestoredCluster(config, prepared, flags, state.atMs ?? 0);
    await markRestored(config, restored.cluster, keyValues.commands);
    return state;
  });
  const notes = [...restored.notes, keyValues.note].map(formatNote);
  return { lines: [describeState(reached, plan), ...notes, NOT_RESTORED], isRestored: true };
}
