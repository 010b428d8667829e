/**
 * The first phase of `pgraft restore`: connects to the repository, plans the restore, and readies this machine for it.
 * No data is unpacked yet.
 *
 * @module
 */
import { plainTextLog } from "../../../base/mod.ts";
import type { BackupKey, RestorePlan } from "../../../pg/backup/archive/mod.ts";
import {
  type BackupManifest,
  type BackupProgress,
  readPlannedManifest,
  removeTemporaryInstance,
  type TemporaryServerOptions,
} from "../../../pg/backup/postgres/mod.ts";
import { type Binaries, createInstance, type Instance, rememberBinaries } from "../../../pg/instance/mod.ts";
import { tryToRenewCertificate } from "../../members/credentials/node_certificate.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { resolveNodeBinaries } from "../../postgres/binaries.ts";
import { instanceOptions } from "../../postgres/options.ts";
import { readRestoreKeys } from "../key_files.ts";
import { accessRepository } from "../repository/repository.ts";
import { lockRestore, temporaryDestinationOf } from "../scratch_directories.ts";
import type { RestoreChoice } from "./archive_search.ts";
import { findRestorePlan } from "./find_plan.ts";

/** Options for the restore of a node. */
export interface RestoreOptions extends RestoreChoice {
  /** Whether this node bootstraps the cluster, whatever its ID. */
  readonly isHere: boolean;
  readonly isDryRun: boolean;
  readonly signal: AbortSignal;
  readonly onProgress: (text: string) => void;
}

/** The result of {@linkcode prepareRestore}. It is valid until the stack that was passed there is disposed. */
export interface PreparedRestore {
  readonly keys: readonly BackupKey[];
  /** Whether the cluster has the archive's cluster name. If not, it must not write to the original's repository. */
  readonly isSameCluster: boolean;
  readonly plan: RestorePlan;
  readonly manifest: BackupManifest;
  readonly instance: Instance;
  readonly destination: TemporaryServerOptions;
}

/** Provides what PostgreSQL needs on this node: binaries, a certificate and the instance's own files. */
async function setUpInstance(
  config: NodeConfig,
  backupMajor: number,
  onProgress: BackupProgress,
): Promise<{ readonly instance: Instance; readonly binaries: Binaries }> {
  const { postgresql, node } = config;
  // Use the backup's major version instead of the configured one. An explicit `bin_dir` is accepted as it is here,
  // and `checkDestination` checks it against the backup later.
  const version = postgresql.binDir === null ? backupMajor : null;
  const binaries = await resolveNodeBinaries(
    { ...config, postgresql: { ...postgresql, version } },
    () => Deno.mkdir(node.dataDir, { recursive: true, mode: 0o700 }),
  );

  // `pgraft init` keeps the certificate in the data directory, which the operator has moved away for the restore.
  const renewalProblem = await tryToRenewCertificate(config);
  if (renewalProblem !== null) onProgress(renewalProblem);

  const options = instanceOptions(config, { binaries, log: plainTextLog(onProgress) });
  return { instance: await createInstance(options), binaries };
}

/**
 * Chooses the backup and the WAL to restore, and sets up this node's PostgreSQL instance for them.
 *
 * @param stack Takes ownership of the connection to the repository, and of the lock that excludes other restores.
 */
export async function prepareRestore(
  config: NodeConfig,
  { signal, onProgress, ...choice }: RestoreOptions,
  stack: DisposableStack,
): Promise<PreparedRestore> {
  const { backup, postgresql } = config;
  if (!postgresql.managed) throw new Error("Cannot restore on a witness. Run the command on a database node");
  if (backup.repository === null) {
    throw new Error("No backup repository is specified. Use --repository, or set repository in [backup]");
  }

  const keys = await readRestoreKeys(config);
  const access = stack.use(await accessRepository(backup.repository, backup, signal, onProgress));
  const { plan, notes, identity } = await findRestorePlan(access, keys, choice);
  for (const note of notes) onProgress(note);
  const manifest = await readPlannedManifest(plan);

  const { instance, binaries } = await setUpInstance(config, manifest.major, onProgress);
  const destination = {
    ...await temporaryDestinationOf(config, { instance, binaries }, "preview"),
    signal,
    onProgress,
  };
  await lockRestore(destination, stack);
  // With the lock held, an instance in that directory can only be the leftover of an interrupted run.
  await removeTemporaryInstance(destination.dataDir);

  // The container image configures a version for an empty volume, before the backup's version is known. If they differ,
  // record the binaries that match the restored data, so that the node finds them when it starts.
  const overridesVersion = postgresql.version !== null && postgresql.version !== binaries.major;
  if (overridesVersion) await rememberBinaries(instance.data.runDir, binaries);
  return { keys, isSameCluster: identity.cluster === config.cluster.name, plan, manifest, instance, destination };
}
