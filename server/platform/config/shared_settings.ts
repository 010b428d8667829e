/**
 * Shared settings: those that `ctl config set` stores in the replicated configuration for all nodes. They override the
 * nodes' files.
 *
 * @module
 */
import { configValue, type NodeConfig } from "./node_config.ts";
import { OPTIONAL_REPLICATED_NAMES, REPLICATED_SETTING_NAMES } from "./sections/replicated.ts";
import { KNOWN_SETTINGS, type KnownSetting } from "./setting_names.ts";

/** The shared settings, by `section.key`. */
export const SHARED_SETTINGS: ReadonlyMap<string, KnownSetting> = new Map(
  KNOWN_SETTINGS.filter(({ definition }) => definition.isShared).map((setting) => [setting.name, setting]),
);

/** The shared settings of `[backup]`. */
export const SHARED_BACKUP_SETTINGS: readonly KnownSetting[] = [...SHARED_SETTINGS.values()].filter(({ section }) =>
  section === "backup"
);

/** The setting for the backup repository. An empty value disables backups. */
export const BACKUP_REPOSITORY_SETTING = "backup.repository";

/** The custom PostgreSQL parameters that the routers read. */
export const ROUTER_PARAMETERS = [
  "move_sessions",
  "session_settings",
  "session_settings_complete",
  "stateless",
  "unlogged_caches",
].map((key) => `pgraft.${key}`);

/** All names of pgraft that `ctl config set` takes. */
export const SETTABLE_NAMES: readonly string[] = [
  ...REPLICATED_SETTING_NAMES,
  ...SHARED_SETTINGS.keys(),
  ...ROUTER_PARAMETERS,
];

/** Whether a name is one of pgraft's settings in the cluster's configuration. */
export function isClusterSetting(name: string): boolean {
  return REPLICATED_SETTING_NAMES.includes(name) || SHARED_SETTINGS.has(name);
}

/** Whether a setting of the cluster can only be changed, and not be unset. */
export function alwaysHasValue(name: string): boolean {
  if (name === BACKUP_REPOSITORY_SETTING) return true;
  return REPLICATED_SETTING_NAMES.includes(name) && !OPTIONAL_REPLICATED_NAMES.includes(name);
}

/** Whether a setting says where the backup repository is, or how it is reached. */
export function isRepositorySetting(name: string): boolean {
  return name === BACKUP_REPOSITORY_SETTING || name.startsWith("backup.s3_");
}

/**
 * Whether a setting must be changed explicitly. Rolling back to an earlier version, or applying a whole file, must not
 * move the repository, disable its encryption or expire backups as a side effect.
 */
export function protectsBackups(name: string): boolean {
  return isRepositorySetting(name) || name === "backup.encrypt" || name.startsWith("backup.keep_");
}

/** The shared backup settings that differ from their defaults. */
export function changedBackupTexts(config: NodeConfig): Record<string, string> {
  const texts: Record<string, string> = {};
  for (const { name, property, definition } of SHARED_BACKUP_SETTINGS) {
    const value = configValue(config, "backup", property);
    const parsedDefault = definition.type.parse(definition.default ?? "");
    const isDefault = parsedDefault.ok && parsedDefault.value === value;
    if (!isDefault) texts[name] = definition.type.format(value);
  }
  return texts;
}

/**
 * The shared settings with which a node bootstraps a cluster. After a restore, they start from the restored ones. If
 * the node configures a backup repository, that replaces the restored repository, and the node's other backup settings
 * apply wherever the restore has no value.
 */
export function initialSharedSettings(local: NodeConfig): Record<string, string> {
  const { shared = {} } = local.cluster;
  if (local.backup.repository === null) return shared;
  const restored = Object.entries(shared).filter(([name]) => !isRepositorySetting(name));
  return { ...changedBackupTexts(local), ...Object.fromEntries(restored) };
}

/** Overlays a node's local configuration with shared settings. If one does not parse, the local value stays. */
export function withSharedSettings(local: NodeConfig, texts: Readonly<Record<string, string>>): NodeConfig {
  let config = local;
  for (const { name, section, property, definition } of SHARED_SETTINGS.values()) {
    const text = texts[name];
    if (text === undefined) continue;
    const parsed = definition.type.parse(text);
    if (parsed.ok) config = { ...config, [section]: { ...config[section], [property]: parsed.value } };
  }
  return config;
}
