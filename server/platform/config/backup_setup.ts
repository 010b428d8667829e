/**
 * The cluster's backup settings, laid over a node's own. Each data member keeps them in a file, where commands find them
 * without a running node.
 *
 * @module
 */
import { join } from "node:path";
import * as v from "valibot";
import { removeIfThere, writePrivateFile } from "../../../base/mod.ts";
import { configValue, type NodeConfig } from "./node_config.ts";
import { readFileIfThere } from "./secret_file.ts";
import { KNOWN_SETTINGS, type KnownSetting } from "./setting_names.ts";
import type { SettingOrigin } from "./sources.ts";
import { PATH_TYPE } from "./value_types.ts";

/** The file in a data member's directory that holds its {@linkcode BackupSetup}. */
export const BACKUP_SETUP_FILE = "backup_settings.json";
/** The file beside it that takes the place of `s3_credentials_file`. */
export const BACKUP_CREDENTIALS_FILE = "backup_credentials";

/** The settings of `[backup]` that a cluster can have. Local paths and the number of workers are each node's own. */
export const SHARED_BACKUP_SETTINGS: readonly KnownSetting[] = KNOWN_SETTINGS.filter(({ section, row }) =>
  section === "backup" && row.type.placeholder !== PATH_TYPE.placeholder && row.key !== "workers"
);

const TEXTS = v.record(v.string(), v.string());
const SETUP = v.object({
  /** Counts the changes of `given` and `credentials`. */
  version: v.number(),
  /** What `ctl backup setup` was given, by key. It counts on every node. */
  given: TEXTS,
  /** What a member's file with a target says. It counts on the nodes whose own files name none. */
  inherited: TEXTS,
  /** The text of a file with S3 credentials. */
  credentials: v.nullable(v.string()),
});

/** The backup settings of a cluster. */
export type BackupSetup = Readonly<v.InferOutput<typeof SETUP>>;

/** The shared settings that do not have their default, as texts by key. */
export function changedBackupTexts(config: NodeConfig): Record<string, string> {
  return Object.fromEntries(SHARED_BACKUP_SETTINGS.flatMap(({ property, row }) => {
    const value = configValue(config, "backup", property);
    const usual = row.type.parse(row.default ?? "");
    return usual.ok && usual.value === value ? [] : [[row.key, row.type.format(value)]];
  }));
}

/** The backup settings that are in force on a node. */
export function backupSettingsOf({ backup: own, node }: NodeConfig, setup: BackupSetup): NodeConfig["backup"] {
  const texts = { ...own.target === null && setup.inherited, ...setup.given };
  const settings = { ...own };
  for (const { property, row } of SHARED_BACKUP_SETTINGS) {
    const text = texts[row.key];
    const parsed = text === undefined ? null : row.type.parse(text);
    if (parsed?.ok) Reflect.set(settings, property, parsed.value);
  }
  if (setup.credentials !== null) settings.s3CredentialsFile = join(node.dataDir, BACKUP_CREDENTIALS_FILE);
  return settings;
}

/** Writes the cluster's settings into a node's directory. */
export async function keepBackupSetup(directory: string, setup: BackupSetup): Promise<void> {
  const files = [[BACKUP_CREDENTIALS_FILE, setup.credentials], [BACKUP_SETUP_FILE, JSON.stringify(setup)]] as const;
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
  const path = join(config.node.dataDir, BACKUP_SETUP_FILE);
  const text = await readFileIfThere(path);
  if (text === null) return config;
  const { success, output } = v.safeParse(v.pipe(v.string(), v.parseJson(), SETUP), text);
  if (!success) throw new Error(`${path} is damaged: copy it from another member, or delete it`);
  const isFlag = (name: string): boolean => sources.get(name)?.kind === "flag";
  // A target that is only a flag does not hide the rest of the cluster's settings, such as the S3 endpoint.
  const own = isFlag("backup.target") ? { ...config, backup: { ...config.backup, target: null } } : config;
  const backup = backupSettingsOf(own, output);
  for (const { name, section, property } of KNOWN_SETTINGS) {
    if (section === "backup" && isFlag(name)) Reflect.set(backup, property, configValue(config, section, property));
  }
  return { ...config, backup };
}
