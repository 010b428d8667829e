import { join } from "node:path";
import {
  formatHostPort,
  formatLsn,
  type HostPort,
  isListening,
  listNames,
  pollUntil,
  systemClock,
  writePrivateFile,
} from "../../../base/mod.ts";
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
import { findMisfit } from "../../ha/postgres/tuning.ts";
import { lockLocalNode } from "../../members/local_commands.ts";
import { tryToRenewCertificate } from "../../members/credentials/node_certificate.ts";
import { markRestored } from "../../members/restored.ts";
import { BACKUP_CREDENTIALS_FILE } from "../../platform/config/backup_setup.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readSecretFile } from "../../platform/config/secret_file.ts";
import { changedBackupTexts } from "../../platform/config/shared_settings.ts";
import { readClusterPast } from "../repository/cluster_records.ts";
import { findRestorePlan, type RestoreChoice } from "../repository/find_plan.ts";
import { readRestoreKeys, storeKeys } from "../member.ts";
import { restoredClusterOf } from "./restored_cluster.ts";
import { readKeySnapshot } from "../repository/saved_keys.ts";
import { lockRestore, temporaryDestinationOf } from "../scratch_directories.ts";
import { accessRepository } from "../repository/repository.ts";

const PROBE_TIMEOUT_MS = 2000;
const FIRST_NODE_POLL_MS = 500;
const FIRST_NODE_WAIT_MS = 7 * 86_400_000;
const NOT_RESTORED =
  "Not restored: the members, the replicated log, scheduled jobs, Raft's timing, the archive_* parameters, and the settings of backups, such as their schedule and retention";

/** What an operator asks of the restore of a node. */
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

/** `stack` takes the target and the node's restore lock. */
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
  const unrenewed = await tryToRenewCertificate(config);
  if (unrenewed !== null) onProgress(unrenewed);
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
  // The image sets the version for an empty volume before it knows that of the backup.
  if ((postgresql.version ?? binaries.major) !== binaries.major) await rememberBinaries(instance.data.runDir, binaries);
  return { keys, isSameCluster: identity.cluster === config.cluster.name, plan, manifest, instance, destination };
}

export function describeState(
  { lsn, atMs }: RecoveredState,
  { backup, stretch, stop, mayEndEarly }: RestorePlan,
): string {
  if (atMs !== null) return `Restored to ${formatLsn(lsn)}, with the last commit at ${new Date(atMs).toISOString()}`;
  // No commit was replayed. A position has no time, so only the backup's start is sure then.
  const reachedMs = stop.kind === "lsn" || mayEndEarly
    ? 0
    : Math.min(stretch.atMs, stop.kind === "time" ? stop.atMs : Infinity);
  const upTo = new Date(Math.max(backup.startedAtMs, reachedMs)).toISOString();
  return `Restored to ${formatLsn(lsn)}, with all commits up to ${upTo}`;
}

async function hasData({ node, postgresql }: NodeConfig): Promise<boolean> {
  return [...await listNames(postgresql.dataDir), ...await listNames(join(node.dataDir, "raft"))].length > 0;
}

async function refuseUsedNode(config: NodeConfig): Promise<void> {
  const { node, postgresql } = config;
  if (!await hasData(config)) return;
  throw new Error(
    `Node ${node.id} has data, and a restore bootstraps a new cluster. Use pgraft ctl rescue to look at the past beside it, ` +
      `or stop all members and move ${node.dataDir} and ${postgresql.dataDir} away on each`,
  );
}

async function findListening(addresses: readonly HostPort[]): Promise<HostPort | null> {
  for (const address of addresses) {
    if (await isListening(address, PROBE_TIMEOUT_MS)) return address;
  }
  return null;
}

/** A member whose node and PostgreSQL both run. Nodes that are all empty would found an empty database instead. */
async function findRunningDatabase({ cluster, postgresql }: NodeConfig): Promise<string | null> {
  for (const { host, port } of cluster.members.map(({ address }) => address)) {
    if (await findListening([{ host, port }]) && await findListening([{ host, port: postgresql.advertise.port }])) {
      return host;
    }
  }
  return null;
}

/** By default PostgreSQL outlives its node, and would go on taking writes that nobody archives. */
async function refuseRunningMembers(
  { cluster, postgresql: { advertise } }: NodeConfig,
  isFirst: boolean,
): Promise<void> {
  const others = cluster.members.flatMap(({ address }) => [address, { host: address.host, port: advertise.port }]);
  const address = await findListening([advertise, ...isFirst ? others : []]);
  if (address === null) return;
  throw new Error(
    `A node or its PostgreSQL runs at ${formatHostPort(address)}: ` +
      "run pgraft stop --postgres on all members first, or there would be two clusters",
  );
}

/** The node that restores would take this one for a member of the former cluster, so it must be the first to run. */
async function waitForFirstNode(
  { cluster: { members } }: NodeConfig,
  { signal, onProgress }: RestoreOptions,
): Promise<void> {
  const [first] = members;
  if (!first) return;
  onProgress(`Waiting until node ${first.id} has restored the database`);
  const limits = { clock: systemClock(), everyMs: FIRST_NODE_POLL_MS, timeoutMs: FIRST_NODE_WAIT_MS, signal };
  if (await pollUntil(() => findListening(members.map(({ address }) => address)), limits)) return;
  throw new Error(`Node ${first.id} has not started: see its log`);
}

/** The key-value store of the backup, and the sentence about it. */
async function readKeyValues(
  { raft }: NodeConfig,
  { store, backup }: RestorePlan,
): Promise<{ commands: Uint8Array[]; note: string }> {
  const snapshot = await readKeySnapshot(store, backup.id);
  if (snapshot instanceof ArchiveDamage) {
    const note =
      `Warning: the key-value store is not restored; --from takes that of an older backup. ${snapshot.message}`;
    return { commands: [], note };
  }
  const commands = [...snapshot.commands];
  if (commands.some(({ length }) => length >= raft.maxEntrySizeBytes)) {
    throw new Error("The key-value store needs larger entries than this node takes: raise max_entry_size in [raft]");
  }
  const time = new Date(backup.endedAtMs).toISOString();
  return { commands, note: `Restored the key-value store as it was at ${time}; keys: ${snapshot.count}` };
}

/** The time of the wanted state; null if only the replay shows it. An idle cluster's WAL ends before its last change. */
function timeOf({ stop }: RestorePlan, { timeline, allowShort }: RestoreChoice): number | null {
  if (stop.kind === "time") return stop.atMs;
  return stop.kind === "latest" && !timeline && !allowShort ? Infinity : null;
}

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
    own: {
      parameters: Object.fromEntries(parameters),
      hba,
      cluster: { synchronousMode, maximumLagBytes, failoverTimeoutMs, kvQuotaBytes, survive, preferredZone },
    },
    encrypts: config.backup.encrypt,
    backupTexts: isSameCluster ? changedBackupTexts(config) : {},
    flags,
  });
  const misfit = findMisfit(await measureMachine(config, destination.binaries), restored.cluster.parameters);
  if (misfit === null) return restored;
  const text = `This machine has less than the cluster was set up for: ${misfit.text}`;
  if (misfit.isFatal) throw new Error(`${text}. Mend that, or add --set postgresql.parameters.${misfit.setting}`);
  return { ...restored, notes: [...restored.notes, `Warning: ${text}. Once it runs, run pgraft ctl tune --all`] };
}

/** The former cluster may have had that setting from another member, and the new one makes a backup at once. */
async function refuseLostEncryption(
  { backup }: NodeConfig,
  { store }: RestorePlan,
  flags: readonly string[],
): Promise<void> {
  const isDecided = backup.encrypt || flags.includes("backup.encrypt") ||
    backup.keyFile !== null && !flags.includes("backup.key_file");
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

/**
 * Restores the first member of a new cluster. On the other members it only checks that they are empty, so the same
 * command on all of them makes one cluster.
 */
export async function restoreLocalNode(config: NodeConfig, given: BootstrapOptions): Promise<RestoreOutcome> {
  const { isIfEmpty, flags, ...options } = given;
  const { node, cluster: { members: [first] }, postgresql } = config;
  const skipped = (...lines: string[]): RestoreOutcome => ({ lines, isRestored: false });
  if (isIfEmpty && await hasData(config)) return skipped(`Node ${node.id} has data, so nothing is restored`);
  await refuseUsedNode(config);
  const running = isIfEmpty ? await findRunningDatabase(config) : null;
  if (running !== null) return skipped(`The cluster runs on ${running}, so ${node.name} restores nothing, and joins`);
  const isFirst = options.isHere || first?.id === node.id;
  await refuseRunningMembers(config, isFirst);
  if (!isFirst && isIfEmpty) {
    await waitForFirstNode(config, options);
    return skipped(`Node ${node.id} restores nothing itself, and joins`);
  }
  if (!isFirst) {
    const firstNode = first ? `node ${first.id}` : "the node that has members in [cluster]";
    return skipped(
      `Node ${node.id} is ready, and restores nothing itself. Run pgraft restore on ${firstNode}, and follow its output; this node then clones it. If that node is a witness or gone, add --here on one node`,
    );
  }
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
    const warnings = [...restored.notes, keyValues.note].filter((note) => note.startsWith("Warning"));
    return skipped(...warnings, "Dry run: this can be restored here.");
  }
  using _lock = await lockLocalNode(config);
  await refuseUsedNode(config);
  await storeKeys(node.dataDir, prepared.keys);
  const { s3CredentialsFile } = config.backup;
  if (prepared.isSameCluster && s3CredentialsFile !== null) {
    await writePrivateFile(join(node.dataDir, BACKUP_CREDENTIALS_FILE), await readSecretFile(s3CredentialsFile));
  }
  await markRestored(config, restored.cluster, keyValues.commands);
  const reached = await installRestore(instance.data, plan, destination, async (dataDir) => {
    const state = await restoreDatabase(plan, manifest, { ...destination, dataDir });
    // Members that still have their data may have been started together with this one.
    if (isIfEmpty) await refuseRunningMembers(config, true);
    if (atMs !== null) return state;
    restored = await readRestoredCluster(config, prepared, flags, state.atMs ?? 0);
    await markRestored(config, restored.cluster, keyValues.commands);
    return state;
  });
  return { lines: [describeState(reached, plan), ...restored.notes, keyValues.note, NOT_RESTORED], isRestored: true };
}
