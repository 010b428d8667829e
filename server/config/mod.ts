/**
 * The configuration of a node: one table of settings, read from flags, environment, file and defaults. Also
 * the `pgraft.*` settings, which PostgreSQL shows and the node reads back from PostgreSQL.
 *
 * @module
 */
export { type ApiSocketOptions, findApiSocket } from "./api_socket.ts";
export { changedSettings } from "./changed_settings.ts";
export type { ReadFile } from "./config_file.ts";
export { type Environment, FILE_VARIABLE } from "./environment.ts";
export {
  FREE_SECTIONS,
  type FreeSection,
  HBA_ORDER,
  HBA_PREFIX,
  hbaAsSettings,
  whyNoHbaRule,
} from "./free_sections.ts";
export {
  createSettings,
  type Settings,
  type SettingsPorts,
  type SettingView,
} from "./guc_service.ts";
export {
  SETTING_ROWS,
  type SettingChange,
  type SettingRow,
  type SettingSource,
} from "./guc_table.ts";
export type { LiveSettings } from "./live_settings.ts";
export {
  DEFAULT_CONFIG_FILE,
  loadConfiguration,
  type LoadOptions,
  type LoadResult,
} from "./load.ts";
export { LOG_SETTINGS } from "./log_settings.ts";
export {
  configValue,
  type FreeValues,
  type NodeConfig,
} from "./node_config.ts";
export {
  type ConfigProblem,
  formatOrigin,
  formatProblem,
  type Origin,
} from "./origin.ts";
export { checkReport, settingsHelp } from "./report.ts";
export {
  checkSecretAccess,
  MIN_SECRET_LENGTH,
  readFileIfThere,
  readPasswordFile,
  readSecretFile,
} from "./secret_file.ts";
export type {
  Alias,
  RewrittenAlias,
  SectionTable,
  SectionValues,
  Setting,
} from "./setting_definition.ts";
export {
  type KnownSetting,
  lookUpName,
  type NameTarget,
  nearestName,
  type SectionName,
  SETTINGS,
  type ValuePart,
} from "./setting_names.ts";
export * from "./settings.ts";
export {
  BOOLEAN_TYPE,
  type FoundingMember,
  type ParsedValue,
  type Range,
  type ValueType,
} from "./value_types.ts";
