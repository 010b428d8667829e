/**
 * Tries out new backup settings on one node before they are committed. The node that handles the request
 * (`api/trials.ts`) sends each step to the database nodes.
 *
 * @module
 */
import { join } from "node:path";
import { present, removeIfExists, writePrivateFile } from "../../../base/mod.ts";
import { isSameLocation } from "../../../pg/backup/archive/mod.ts";
import type { BackupSetup } from "../../platform/config/backup_setup.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import {
  changedBackupTexts,
  isRepositorySetting,
  protectsBackups,
  withSharedSettings,
} from "../../platform/config/shared_settings.ts";
import type { LocalNode } from "../../platform/local_node.ts";
import { ARCHIVE } from "../member.ts";
import { localSetup, locationOf } from "../setup_state.ts";
import { PROBES_FOLDER } from "../storage/object_names.ts";
import { verifyMarker } from "./cluster_repository.ts";
import { type EndNotice, writeEndNotice } from "./marker.ts";
import { probeRepository } from "./probe.ts";
import { accessRepository, type RepositoryAccess } from "./repository.ts";

/**
 * One step of a trial, as it is sent to a node:
 *
 * - `check` tests that the node can use the repository.
 * - `put`, `find` and `remove` handle a probe object, which shows that all nodes see the same storage.
 * - An end notice is written to the repository that the cluster has just left.
 */
export interface Trial {
  readonly setup: BackupSetup;
  /** The name of the probe object, which is the same in all steps of one trial. */
  readonly probe: string;
  readonly step: "check" | "put" | "find" | "remove" | EndNotice;
}

/** What the step `check` has found. */
export interface TrialResult {
  /** Whether it is the repository of the cluster's archive, rather than a new one or a copy. */
  readonly isCurrent: boolean;
  /** The node's encryption and retention settings that differ from the defaults. */
  readonly protection: string;
  /** Whether the storage supports an atomic create-if-absent. */
  readonly hasAtomicCreate: boolean;
}

/** Runs one step of a trial. Only `check` has a result. */
export async function runTrialStep(
  node: LocalNode,
  { setup, probe, step }: Trial,
  signal: AbortSignal,
): Promise<TrialResult | null> {
  const config = withSharedSettings(node.settings.own, setup.texts);
  await using stack = new AsyncDisposableStack();
  const access = await connectForTrial(node, setup, config.backup, signal, stack);

  const key = `${PROBES_FOLDER}/${probe}`;
  switch (step) {
    case "check":
      return await checkRepository(node, config, access);
    case "put":
      await access.raw.create(key, Uint8Array.of(1));
      return null;
    case "find":
      if (await access.raw.read(key) !== null) return null;
      throw new Error(
        `A test object written by another node is not visible in ${access.name}. ` +
          "Use a bucket, or a directory shared by all database nodes, such as an NFS mount",
      );
    case "remove":
      await access.raw.remove(key);
      return null;
    default:
      await writeEndNotice(access, step);
      return null;
  }
}

/** Connects with settings that are not committed yet. `stack` owns the connection and a temporary credentials file. */
async function connectForTrial(
  node: LocalNode,
  setup: BackupSetup,
  settings: NodeConfig["backup"],
  signal: AbortSignal,
  stack: AsyncDisposableStack,
): Promise<RepositoryAccess> {
  const name = present(settings.repository, "the target that is tried");
  const { credentials } = localSetup(node, setup);
  if (credentials === null) return stack.use(await accessRepository(name, settings, signal));

  // The S3 driver reads credentials from a file. The node's own must stay unchanged until the settings are committed.
  const s3CredentialsFile = join(node.config.node.dataDir, "run", `credentials-${crypto.randomUUID()}`);
  stack.defer(() => removeIfExists(s3CredentialsFile));
  await writePrivateFile(s3CredentialsFile, credentials);
  return stack.use(await accessRepository(name, { ...settings, s3CredentialsFile }, signal));
}

async function checkRepository(node: LocalNode, config: NodeConfig, access: RepositoryAccess): Promise<TrialResult> {
  const state = node.state(ARCHIVE);
  const marker = await verifyMarker(access, node.clusterName, state);
  const { archive } = state;
  const isCurrent = archive?.marker === marker && isSameLocation(archive, locationOf(access.name, access.settings));
  const protection = Object.entries(changedBackupTexts(config))
    .filter(([name]) => protectsBackups(name) && !isRepositorySetting(name))
    .map(([name, text]) => `${name}=${text}`)
    .join(" ");
  const { hasAtomicCreate } = await probeRepository(access);
  return { isCurrent, protection, hasAtomicCreate };
}
