/**
 * Caches the cluster's backup settings and S3 credentials in a database node's directory, so that commands such as
 * `pgraft restore` can find the archive while no node is running.
 *
 * @module
 */
import { join } from "node:path";
import * as v from "valibot";
import { pathExists, removeIfExists, writePrivateFile } from "../../../base/mod.ts";
import type { NodeConfig } from "./node_config.ts";
import { readConfigFileIfExists } from "./secret_file.ts";
import { withSharedSettings } from "./shared_settings.ts";
import type { SettingOrigin } from "./sources.ts";

/** The file in a node's directory that holds the cluster's backup settings. */
export const BACKUP_SETUP_FILE = "backup_settings.json";
/** The file beside it that overrides `s3_credentials_file`. */
export const BACKUP_CREDENTIALS_FILE = "backup_credentials";

const SETTINGS_JSON = v.pipe(v.string(), v.parseJson(), v.record(v.string(), v.string()));

/** The settings and credentials that are needed to reach the archive. */
export interface BackupSetup {
  /** The settings `backup.*` of the cluster's configuration. */
  readonly texts: Readonly<Record<string, string>>;
  /** The text of a file with S3 credentials. */
  readonly credentials: string | null;
}

/** Points a configuration at the cached S3 credentials. */
export function withCachedCredentials(config: NodeConfig): NodeConfig {
  const s3CredentialsFile = join(config.node.dataDir, BACKUP_CREDENTIALS_FILE);
  return { ...config, backup: { ...config.backup, s3CredentialsFile } };
}

/** Writes the cluster's settings into a node's directory. */
export async function cacheBackupSetup(directory: string, setup: BackupSetup): Promise<void> {
  const texts = Object.keys(setup.texts).length === 0 ? null : JSON.stringify(setup.texts);
  await updateFile(join(directory, BACKUP_CREDENTIALS_FILE), setup.credentials);
  await updateFile(join(directory, BACKUP_SETUP_FILE), texts);
}

/** Sets a file's content, or deletes the file if `text` is null. */
async function updateFile(path: string, text: string | null): Promise<void> {
  // Skip a redundant write: a node that starts on a full disk must still archive WAL, which frees space.
  if (await readConfigFileIfExists(path) === text) return;
  if (text === null) await removeIfExists(path);
  else await writePrivateFile(path, text);
}

/**
 * Overlays a configuration with the cached backup settings.
 *
 * @param sources The origins of the configuration's values. A value from a flag is not overridden.
 */
export async function withBackupSetup(
  config: NodeConfig,
  sources: ReadonlyMap<string, SettingOrigin> = new Map(),
): Promise<NodeConfig> {
  const { dataDir } = config.node;
  const path = join(dataDir, BACKUP_SETUP_FILE);
  const { success, output } = v.safeParse(SETTINGS_JSON, await readConfigFileIfExists(path) ?? "{}");
  if (!success) throw new Error(`${path} is corrupted: copy it from another node, or delete it`);

  const isFlag = (name: string): boolean => sources.get(name)?.kind === "flag";
  const cached = Object.entries(output).filter(([name]) => !isFlag(name));
  const merged = withSharedSettings(config, Object.fromEntries(cached));
  const hasCredentials = !isFlag("backup.s3_credentials_file") &&
    await pathExists(join(dataDir, BACKUP_CREDENTIALS_FILE));
  return hasCredentials ? withCachedCredentials(merged) : merged;
}
