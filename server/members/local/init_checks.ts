/**
 * The preflight checks of `pgraft init`. They change nothing, so the operator can fix a mistake and try again.
 *
 * @module
 */
import { dirname, join } from "node:path";
import { canWriteDirectory, formatHostPort, isListening, pathExists } from "../../../base/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import type { SettingTexts } from "../../platform/config/setting_texts.ts";
import { RAFT_DIRECTORY } from "../../platform/os/node_directory.ts";
import { mayExist } from "../../platform/os/root_files.ts";
import { refuseEjectedDatabase } from "./ejected.ts";
import { INIT_FILES, type NodeChoices } from "./init_settings.ts";
import { checkPortsAvailable } from "./ports.ts";
import { nodeAccount } from "./privileges.ts";
import { configOfSettings, loadConfigFile } from "./require_config.ts";

const PROBE_TIMEOUT_MS = 1000;

/** Throws unless `pgraft init` can write into a directory. Only a replacement may find files there. */
export async function checkInitDirectory(directory: string, { isReplacement = false } = {}): Promise<void> {
  await refuseUnwritable(directory);
  if (isReplacement) return;
  for (const name of Object.values(INIT_FILES)) {
    const path = join(directory, name);
    if (!await pathExists(path)) continue;
    throw new Error(
      `${path} already exists, and pgraft init does not overwrite files. ` +
        "Move it elsewhere, specify a different --dir, or use --replace with this node's name",
    );
  }
}

/** Checks the settings of a new node, and this machine against them. Changes nothing, and opens no file. */
export async function checkNewNode(settings: SettingTexts, { mayHaveData = false } = {}): Promise<NodeConfig> {
  const config = await configOfSettings(settings);
  const { node, postgresql } = config;
  // Root will switch to this user, so throw now if it is missing.
  if (Deno.uid() === 0) nodeAccount(postgresql.osUser);
  await refuseUnwritable(node.dataDir);
  if (!mayHaveData) await refuseExistingData(config);
  checkPortsAvailable(config, "init");
  return config;
}

/**
 * Loads the node to be replaced, if it ran in this directory. Throws if it is still running, or is a different node.
 */
export async function findReplacedNode({ directory, replaces }: NodeChoices): Promise<NodeConfig | null> {
  const file = join(directory, INIT_FILES.config);
  if (replaces === undefined || !await pathExists(file)) return null;
  const { config } = await loadConfigFile(file);
  const { name } = config.node;
  if (name !== replaces) {
    throw new Error(`${file} belongs to ${name}, not to ${replaces}. Check the node name and the host`);
  }

  await refuseEjectedDatabase(config);

  const addresses = [config.raft.listen];
  if (config.postgresql.managed) addresses.push(config.postgresql.listen);
  for (const address of addresses) {
    if (!await isListening(address, PROBE_TIMEOUT_MS)) continue;
    throw new Error(
      `${name} is still listening on ${formatHostPort(address)}. Stop its service, or run pgraft stop --postgres`,
    );
  }
  return config;
}

/** Throws unless this user can write to the directory or, if it is missing, to its nearest existing ancestor. */
async function refuseUnwritable(directory: string): Promise<void> {
  let nearest = directory;
  while (!await mayExist(nearest)) nearest = dirname(nearest);
  if (canWriteDirectory(nearest)) return;
  throw new Error(`No permission to write to ${directory}. Run sudo pgraft init, or specify --dir DIRECTORY`);
}

/** Throws if there is a Raft log, or a database that the node is not configured to adopt. */
async function refuseExistingData({ node, postgresql, cluster }: NodeConfig): Promise<void> {
  const markers = [join(node.dataDir, RAFT_DIRECTORY)];
  if (!cluster.adopt) markers.push(join(postgresql.dataDir, "PG_VERSION"));
  for (const marker of markers) {
    if (!await pathExists(marker)) continue;
    throw new Error(
      `${dirname(marker)} contains the data of another node. Move it elsewhere, or specify a different --node-data-dir`,
    );
  }
}
