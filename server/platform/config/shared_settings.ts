/**
 * Shared settings: those that `ctl config set` stores in the replicated configuration for all nodes. They override the
 * nodes' files.
 *
 * @module
 */
import { didYouMean, editDistance, findNearestWord } from "../../../base/mod.ts";
import { configValue, type NodeConfig } from "./node_config.ts";
import { KNOWN_SETTINGS, type KnownSetting, lookUpSettingName } from "./setting_names.ts";
import { CLUSTER_SETTING_NAMES, CONFIG_SECTIONS } from "./settings.ts";

/** The shared settings, by `section.key`. */
export const SHARED_SETTINGS: ReadonlyMap<string, KnownSetting> = new Map(
  KNOWN_SETTINGS.filter(({ row }) => row.isShared).map((setting) => [setting.name, setting]),
);

export const SHARED_BACKUP_SETTINGS: readonly KnownSetting[] = [...SHARED_SETTINGS.values()].filter(({ section }) =>
  section === "backup"
);

/** The setting for the backup repository. An empty value disables backups. */
export const BACKUP_REPOSITORY_SETTING = "backup.target";

/** The custom PostgreSQL parameters that the routers read. */
const ROUTER_PARAMETERS = [
  "move_sessions",
  "session_settings",
  "session_settings_complete",
  "stateless",
  "unlogged_caches",
].map((key) => `pgraft.${key}`);

/** All names of pgraft that `ctl config set` takes. */
export const SETTABLE_NAMES: readonly string[] = [
  ...CLUSTER_SETTING_NAMES,
  ...SHARED_SETTINGS.keys(),
  ...ROUTER_PARAMETERS,
];

/** Whether a name is one of pgraft's settings in the cluster's configuration. */
export function isClusterSetting(name: string): boolean {
  return CLUSTER_SETTING_NAMES.includes(name) || SHARED_SETTINGS.has(name);
}

/** Whether a setting of the cluster can only be changed, and not be unset. */
export function alwaysHasValue(name: string): boolean {
  if (name === BACKUP_REPOSITORY_SETTING) return true;
  return CLUSTER_SETTING_NAMES.includes(name) && name !== "preferred_zone";
}

/** Whether a setting says where the archive is, or how it is reached. */
export function isRepositorySetting(name: string): boolean {
  return name === BACKUP_REPOSITORY_SETTING || name.startsWith("backup.s3_");
}

/**
 * Whether a setting must be changed explicitly. Rolling back to an earlier version, or applying a whole file, must not
 * move the archive, disable its encryption or expire backups as a side effect.
 */
export function protectsBackups(name: string): boolean {
  return isRepositorySetting(name) || name === "backup.encrypt" || name.startsWith("backup.keep_");
}

/** The shared backup settings that differ from their defaults. */
export function changedBackupTexts(config: NodeConfig): Record<string, string> {
  const texts: Record<string, string> = {};
  for (const { name, property, row } of SHARED_BACKUP_SETTINGS) {
    const value = configValue(config, "backup", property);
    const parsedDefault = row.type.parse(row.default ?? "");
    const isDefault = parsedDefault.ok && parsedDefault.value === value;
    if (!isDefault) texts[name] = row.type.format(value);
  }
  return texts;
}

/** The settings that a node shares when it bootstraps a cluster. Its own repository replaces that of a restore. */
export function initialSharedSettings(local: NodeConfig): Record<string, string> {
  const { shared = {} } = local.cluster;
  if (local.backup.target === null) return shared;
  const restored = Object.entries(shared).filter(([name]) => !isRepositorySetting(name));
  return { ...changedBackupTexts(local), ...Object.fromEntries(restored) };
}

/** Overlays a node's local configuration with shared settings. Values that do not parse are skipped. */
export function withSharedSettings(local: NodeConfig, texts: Readonly<Record<string, string>>): NodeConfig {
  let config = local;
  for (const { name, section, property, row } of SHARED_SETTINGS.values()) {
    const text = texts[name];
    const parsed = text === undefined ? null : row.type.parse(text);
    if (parsed?.ok) config = { ...config, [section]: { ...config[section], [property]: parsed.value } };
  }
  return config;
}

/**
 * Explains why a dotted name must not be set as a PostgreSQL parameter; null for a custom one such as `app.tenant`.
 * PostgreSQL accepts any dotted name, so a mistyped pgraft setting would silently have no effect.
 */
export function whyInvalidParameterName(name: string): string | null {
  const [, section = "", key = ""] = /^([^.]+)\.(.+)$/.exec(name) ?? [];
  if (section === "" || ROUTER_PARAMETERS.includes(name)) return null;
  if (section !== "pgraft" && !Object.hasOwn(CONFIG_SECTIONS, section)) {
    const suggestion = SETTABLE_NAMES.find((candidate) =>
      candidate.endsWith(`.${key}`) && editDistance(candidate, name) <= 1
    );
    return suggestion ? `${name} would do nothing${didYouMean(suggestion)}` : null;
  }

  const target = lookUpSettingName(name, name);
  if (target?.kind === "removed") return target.message;
  if (target?.kind === "inert") return `${name} has no meaning here: ${target.reason}`;
  if (target?.kind === "free") {
    return `Write ${target.section.name.endsWith("hba") ? "hba." : ""}${target.key} instead of ${name}`;
  }
  if (!target) return `${name} is no setting of pgraft${didYouMean(findNearestSetting(name))}`;

  const { setting } = target;
  const suggestion = SETTABLE_NAMES.find((candidate) => [candidate, `cluster.${candidate}`].includes(setting.name));
  return suggestion
    ? `Write ${suggestion} instead of ${name}`
    : `${name} is each node's own: set ${setting.row.key} in [${setting.section}] of its file, and restart pgraft there`;
}

/** The nearest of the settable names and of `others`. A name's section may be missing or wrong. */
export function findNearestSetting(name: string, others: readonly string[] = []): string | null {
  const keyOf = (candidate: string): string => candidate.slice(candidate.indexOf(".") + 1);
  const candidates = [...others, ...SETTABLE_NAMES];
  const key = findNearestWord(keyOf(name), candidates.map(keyOf));
  const matches = candidates.filter((candidate) => keyOf(candidate) === key);
  return findNearestWord(name, matches) ?? matches[0] ?? null;
}
