/**
 * Loads a configuration for a command that sets up a node. Unlike `pgraft serve`, such a command ignores the
 * environment, which the node's service will not have, and throws instead of printing a report.
 *
 * @module
 */
import { type LoadConfigResult, loadConfiguration, type ValidConfig } from "../../platform/config/load.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { readConfigFileIfExists } from "../../platform/config/secret_file.ts";
import { loadSettingTexts, type SettingTexts } from "../../platform/config/setting_texts.ts";
import { formatConfigProblem } from "../../platform/config/sources.ts";

/** Returns a configuration, or throws its errors. Without `withOrigins` they do not say where each setting is from. */
export function requireValidConfig(loaded: LoadConfigResult, { withOrigins = false } = {}): ValidConfig {
  if (loaded.ok) return loaded;
  throw new Error(loaded.errors.map((error) => withOrigins ? formatConfigProblem(error) : error.message).join("; "));
}

/** Loads a node's file, ignoring the environment. */
export async function loadConfigFile(configFile: string): Promise<ValidConfig> {
  const loaded = await loadConfiguration({ args: ["--config", configFile], env: {}, readFile: readConfigFileIfExists });
  return requireValidConfig(loaded, { withOrigins: true });
}

/** Builds a configuration from setting texts. Throws if they are invalid. */
export async function configOfSettings(settings: SettingTexts): Promise<NodeConfig> {
  return requireValidConfig(await loadSettingTexts(settings)).config;
}
