/**
 * The settings of pgraft that the cluster's configuration can set for all nodes. There they win over the nodes' files.
 *
 * @module
 */
import { didYouMean, editDistance, findNearestWord } from "../../../base/mod.ts";
import { configValue, type NodeConfig } from "./node_config.ts";
import { KNOWN_SETTINGS, type KnownSetting, lookUpSettingName } from "./setting_names.ts";
import { CLUSTER_SETTING_NAMES, CONFIG_SECTIONS } from "./settings.ts";

export const SHARED_SETTINGS: ReadonlyMap<string, KnownSetting> = new Map(
  KNOWN_SETTINGS.filter(({ row }) => row.isShared).map((one) => [one.name, one]),
);

export const SHARED_BACKUP_SETTINGS: readonly KnownSetting[] = [...SHARED_SETTINGS.values()].filter(({ section }) =>
  section === "backup"
);

/** An empty one turns backups off. */
export const BACKUP_TARGET = "backup.target";

/** What the routers read from PostgreSQL's parameters. */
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
  return CLUSTER_SETTING_NAMES.includes(name) && name !== "preferred_zone" || name === BACKUP_TARGET;
}

/** Whether a setting says where the archive is, or how it is reached. */
export function leadsToArchive(name: string): boolean {
  return name === BACKUP_TARGET || name.startsWith("backup.s3_");
}

/**
 * Whether a setting changes only when it is named. An earlier version or file as a whole must not move the archive, end
 * its encryption, or let backups expire.
 */
export function protectsBackups(name: string): boolean {
  return leadsToArchive(name) || name === "backup.encrypt" || name.startsWith("backup.keep_");
}

/** The shared backup settings that differ from their defaults. */
export function changedBackupTexts(config: NodeConfig): Record<string, string> {
  return Object.fromEntries(SHARED_BACKUP_SETTINGS.flatMap(({ name, property, row }) => {
    const value = configValue(config, "backup", property);
    const usual = row.type.parse(row.default ?? "");
    return usual.ok && usual.value === value ? [] : [[name, row.type.format(value)]];
  }));
}

/** The settings that a node shares when it bootstraps a cluster. Its own repository replaces that of a restore. */
export function initialSharedSettings(own: NodeConfig): Record<string, string> {
  const { shared = {} } = own.cluster;
  if (own.backup.target === null) return shared;
  const restored = Object.entries(shared).filter(([name]) => !leadsToArchive(name));
  return { ...changedBackupTexts(own), ...Object.fromEntries(restored) };
}

/** A node's configuration with the cluster's settings, which are texts by name. */
export function withSharedSettings(own: NodeConfig, texts: Readonly<Record<string, string>>): NodeConfig {
  let config = own;
  for (const { name, section, property, row } of SHARED_SETTINGS.values()) {
    const text = texts[name];
    const parsed = text === undefined ? null : row.type.parse(text);
    if (parsed?.ok) config = { ...config, [section]: { ...config[section], [property]: parsed.value } };
  }
  return config;
}

/**
 * Says why a name with a dot is not for PostgreSQL, which would take any and do nothing with it. Null for a custom
 * setting such as `app.tenant`.
 */
export function whyNoParameter(name: string): string | null {
  const [, section = "", key = ""] = /^([^.]+)\.(.+)$/.exec(name) ?? [];
  if (section === "" || ROUTER_PARAMETERS.includes(name)) return null;
  if (section !== "pgraft" && !Object.hasOwn(CONFIG_SECTIONS, section)) {
    const meant = SETTABLE_NAMES.find((one) => one.endsWith(`.${key}`) && editDistance(one, name) <= 1);
    return meant ? `${name} would do nothing${didYouMean(meant)}` : null;
  }
  const target = lookUpSettingName(name, name);
  if (target?.kind === "removed") return target.message;
  if (target?.kind === "inert") return `${name} has no meaning here: ${target.reason}`;
  if (target?.kind === "free") {
    return `Write ${target.section.name.endsWith("hba") ? "hba." : ""}${target.key} instead of ${name}`;
  }
  if (!target) return `${name} is no setting of pgraft${didYouMean(findNearestSetting(name))}`;
  const { setting } = target;
  const meant = SETTABLE_NAMES.find((one) => [one, `cluster.${one}`].includes(setting.name));
  return meant
    ? `Write ${meant} instead of ${name}`
    : `${name} is each node's own: set ${setting.row.key} in [${setting.section}] of its file, and restart pgraft there`;
}

/** The nearest of the settable names and of `others`. A name's section may be missing or wrong. */
export function findNearestSetting(name: string, others: readonly string[] = []): string | null {
  const keyOf = (one: string): string => one.slice(one.indexOf(".") + 1);
  const all = [...others, ...SETTABLE_NAMES];
  const key = findNearestWord(keyOf(name), all.map(keyOf));
  const fitting = all.filter((one) => keyOf(one) === key);
  return findNearestWord(name, fitting) ?? fitting[0] ?? null;
}
