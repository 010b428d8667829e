/**
 * The `pgraft.*` settings: publishes their values to PostgreSQL and applies changes made there.
 *
 * @module
 */
export type { LiveSettings } from "./live.ts";
export {
  createSettings,
  type Settings,
  type SettingsPorts,
} from "./service.ts";
export {
  SETTING_ROWS,
  type SettingChange,
  type SettingRow,
  type SettingSource,
} from "./table.ts";
