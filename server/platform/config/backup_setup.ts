/**
 * A data member's copy of the cluster's backup settings and S3 credentials, by which commands find the archive without
 * a running node.
 *
 * @module
 */
import { join } from "node:path";
import * as v from "valibot";
import { pathExists, removeIfThere, writePrivateFile } from "../../../base/mod.ts";
import type { NodeConfig } from "./node_config.ts";
import { readFileIfThere } from "./secret_file.ts";
import { withSharedSettings } from "./shared_settings.ts";
import type { SettingOrigin } from "./sources.ts";

/** The file in a data member's directory that holds the cluster's backup settings. */
export const BACKUP_SETUP_FILE = "backup_settings.json";
/** The file beside it that takes the place of `s3_credentials_file`. */
export const BACKUP_CREDENTIALS_FILE = "backup_credentials";

const TEXTS = v.pipe(v.string(), v.parseJson(), v.record(v.string(), v.string()));

/** What a node takes from its cluster to reach the archive. */
export interface BackupSetup {
  /** The settings `backup.*` of the cluster's configuration. */
  readonly texts: Readonly<Record<string, string>>;
  /** The text of a file with S3 credentials. */
  readonly credentials: string | null;
}

/** Makes a configuration name the credentials that {@linkcode keepBackupSetup} has written. */
export function withKeptCredentials(config: NodeConfig): NodeConfig {
  const s3CredentialsFile = join(config.node.dataDir, BACKUP_CREDENTIALS_FILE);
  return { ...config, backup: { ...config.backup, s3CredentialsFile } };
}

/** Writes the cluster's settings into a node's directory. */
export async function keepBackupSetup(directory: string, setup: BackupSetup): Promise<void> {
  const texts = Object.keys(setup.texts).length === 0 ? null : JSON.stringify(setup.texts);
  const files = [[BACKUP_CREDENTIALS_FILE, setup.credentials], [
    BACKUP_SETUP_FILE,
    texts,
  ]] as const;
  for (const [name, text] of files) {
    const path = join(directory, name);
    // A node that starts on a full disk must still archive, which makes room.
    if (await readFileIfThere(path) === text) continue;
    if (text === null) await removeIfThere(path);
    else await writePrivateFile(path, text);
  }
}

/**
 * A node's configuration with the backup settings that were last in force on it.
 *
 * @param sources With them, a flag of the command wins over the cluster.
 */
export async function withBackupSetup(
  config: NodeConfig,
  sources: ReadonlyMap<string, SettingOrigin> = new Map(),
): Promise<NodeConfig> {
  const { dataDir } = config.node;
  const path = join(dataDir, BACKUP_SETUP_FILE);
  const { success, output } = v.safeParse(TEXTS, await readFileIfThere(path) ?? "{}");
  if (!success) throw new Error(`${path} is damaged: copy it from another member, or delete it`);
  const isFlag = (name: string): boolean => sources.get(name)?.kind === "flag";
  const found = withSharedSettings(
    config,
    Object.fromEntries(Object.entries(output).filter(([name]) => !isFlag(name))),
  );
  const hasCredentials = !isFlag("backup.s3_credentials_file") &&
    await pathExists(join(dataDir, BACKUP_CREDENTIALS_FILE));
  return hasCredentials ? withKeptCredentials(found) : found;
}
