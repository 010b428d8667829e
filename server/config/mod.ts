/**
 * The configuration of a node: one table of settings, read from flags, environment, file and defaults. Also
 * the `pgraft.*` settings, which PostgreSQL shows and the node reads back from PostgreSQL.
 *
 * @module
 */
export { type ApiSocketOptions, findApiSocket } from "./api_socket.ts";
export { changedSettings } from "./changed_settings.ts";
export type { ConfigFileReader } from "./config_file.ts";
export { CONFIG_FILE_VARIABLE, type Environment } from "./environment.ts";
export {
  FREE_SECTIONS,
  type FreeSection,
  HBA_ORDER,
  HBA_PREFIX,
  hbaAsSettings,
  whyNoHbaRule,
} from "./free_sections.ts";
export {
  createGucService,
  type GucService,
  type GucServicePorts,
  type SettingView,
  USERS_GUC_QUERY,
} from "./guc_service.ts";
export {
  GUC_DEFINITIONS,
  type GucChange,
  type GucDefinition,
  type GucSource,
} from "./guc_table.ts";
export type { LiveSettings } from "./live_settings.ts";
export {
  DEFAULT_CONFIG_FILE,
  type LoadConfigOptions,
  type LoadConfigResult,
  loadConfiguration,
} from "./load.ts";
export { LOG_SETTINGS } from "./log_settings.ts";
export {
  configValue,
  type FreeValues,
  type NodeConfig,
} from "./node_config.ts";
export {
  type ConfigProblem,
  formatConfigProblem,
  formatOrigin,
  type SettingOrigin,
} from "./origin.ts";
export { describeDefault, formatCheckReport, settingsHelp } from "./report.ts";
export {
  checkSecretAccess,
  readFileIfThere,
  readPasswordFile,
  readSecretFile,
} from "./secret_file.ts";
export type {
  RewrittenAlias,
  SectionTable,
  SectionValues,
  SettingAlias,
  SettingDefinition,
} from "./setting_definition.ts";
export {
  KNOWN_SETTINGS,
  type KnownSetting,
  lookUpSettingName,
  type NameTarget,
  type SectionName,
  suggestSettingName,
  type ValuePart,
} from "./setting_names.ts";
export { ROUTER_SETTINGS } from "./router_settings.ts";
export * from "./settings.ts";
export {
  BOOLEAN_TYPE,
  HOSTS_TYPE,
  type InitialMember,
  type SettingType,
} from "./value_types.ts";
export {
  type IniEntry,
  type IniError,
  type IniFile,
  parseIni,
  quoteIniValue,
} from "./ini.ts";
export * from "./write_config.ts";
export { BACKUP_SETTINGS } from "./backup_settings.ts";
export { AUTO_TLS_DIRECTORY, AUTO_TLS_FILES } from "./derive.ts";
