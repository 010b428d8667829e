/**
 * The flags with which commands accept a node's settings, such as `--cluster-name`. The command-line parser passes
 * them through as arguments, and the configuration loader interprets them.
 *
 * @module
 */
import { dirname, join } from "node:path";
import { messageOf } from "../../base/mod.ts";
import { settingsHelp } from "../../server/platform/config/help.ts";
import { settingsOfFlags, type SettingTexts } from "../../server/platform/config/setting_texts.ts";
import { SETTING_FLAG_NAMES } from "../../server/platform/config/flags.ts";
import { DEFAULT_CONFIG_FILE } from "../../server/platform/config/sources.ts";
import type { SettingFlags } from "../framework/command.ts";
import { usageFailure } from "../framework/failure.ts";
import { flagOption, restArguments } from "../framework/options.ts";

/** All settings of a node, and `--config`. */
export const NODE_FLAGS: SettingFlags = {
  names: SETTING_FLAG_NAMES,
  help: () =>
    [
      "Settings:",
      "  -c, --config FILE",
      "        Configuration file; PGRAFT_CONFIG",
      "  --set SECTION.KEY=VALUE",
      "        Override a setting, using its name in the configuration file",
      "",
      settingsHelp(),
    ].join("\n"),
};

/** The part of a command's definition that lets it take the settings of this machine's node. */
export const NODE_ARGUMENTS = {
  args: { settings: restArguments("SETTING", "Node settings, as flags") },
  settingFlags: NODE_FLAGS,
};

/** The settings that a command writes into a new file. */
export const WRITTEN_FLAGS: SettingFlags = {
  names: NODE_FLAGS.names.filter((name) => name !== "--config"),
  help: () => "Settings:\n  See pgraft serve --help. Examples: --cluster-name, --postgresql-listen",
};

/** Parses {@linkcode WRITTEN_FLAGS}, or throws a usage failure. */
export function readWrittenFlags(flags: readonly string[]): SettingTexts {
  try {
    return settingsOfFlags(flags);
  } catch (error) {
    throw usageFailure(messageOf(error));
  }
}

/** Where a node's configuration and secrets go without `--dir`. */
export const DEFAULT_CONFIG_DIRECTORY: string = dirname(DEFAULT_CONFIG_FILE);

/** Returns a copy of `settings`. With a custom `--dir`, `node.data_dir` defaults to `data` inside that directory. */
export function withDataDirectory(directory: string, settings: SettingTexts): Record<string, string> {
  if (directory === DEFAULT_CONFIG_DIRECTORY) return { ...settings };
  return { "node.data_dir": join(directory, "data"), ...settings };
}

/** Shared by `pgraft init --replace` and `pgraft rejoin`, which both bring a former member back. */
export const REWIND_OPTION = flagOption(
  "Rewind a node removed by pgraft recover --site instead of cloning; saves its old WAL, not its old data",
);
