import { resolve } from "node:path";
import { messageOf } from "../../base/mod.ts";
import type { NamedSecrets } from "../../server/backup/restore/named_secrets.ts";
import { withBackupSetup } from "../../server/platform/config/backup_setup.ts";
import { type LoadConfigResult, loadConfiguration } from "../../server/platform/config/load.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";
import {
  formatCheckReport,
  settingsHelp,
  settingsOfFlags,
  type SettingTexts,
} from "../../server/platform/config/report.ts";
import { readFileIfThere } from "../../server/platform/config/secret_file.ts";
import {
  CONFIG_FILE_VARIABLE,
  type Environment,
  readFlagLayer,
  SETTING_FLAG_NAMES,
} from "../../server/platform/config/sources.ts";
import type { CliContext, SettingFlags } from "../framework/command.ts";
import { refuseWithoutSudo, usageFailure } from "../framework/failure.ts";
import { flagOption, restArguments } from "../framework/options.ts";

export const NODE_FLAGS: SettingFlags = {
  names: SETTING_FLAG_NAMES,
  help: () =>
    [
      "Settings:",
      "  -c, --config FILE",
      "        The configuration file; PGRAFT_CONFIG",
      "  --set SECTION.KEY=VALUE",
      "        Any setting by its name in the file",
      "",
      settingsHelp(),
    ].join("\n"),
};

/** The part of a command's row that lets it take the settings of this machine's node. */
export const NODE_ARGUMENTS = {
  args: { settings: restArguments("SETTING", "The settings of this node, as flags") },
  settingFlags: NODE_FLAGS,
};

/** The settings that a command writes into a new file. */
export const WRITTEN_FLAGS: SettingFlags = {
  names: NODE_FLAGS.names.filter((name) => name !== "--config"),
  help: () => "Settings:\n  Those of pgraft serve --help, such as --cluster-name and --postgresql-listen",
};

export function readWrittenFlags(flags: readonly string[]): SettingTexts {
  try {
    return settingsOfFlags(flags);
  } catch (error) {
    throw usageFailure(messageOf(error));
  }
}

const SECRET_FLAG = /^(?:--backup-(?:key|s3-credentials)-file|(?:--set=)?backup\.(?:key|s3_credentials)_file)(?:=|$)/;

/** Makes the paths of a key file and a credentials file among some flags absolute, and returns them too. */
export function resolveSecretFlags(
  flags: readonly string[],
): { readonly settings: string[]; readonly paths: NamedSecrets } {
  const settings = flags.map((word, at) => {
    const [name = ""] = SECRET_FLAG.exec(word) ?? [];
    const isValue = /^--[^=]*$/.test(flags[at - 1] ?? "") && SECRET_FLAG.test(flags[at - 1] ?? "");
    const path = name.endsWith("=") || isValue ? word.slice(name.length) : "";
    return path === "" ? word : name + resolve(path);
  });
  const pathOf = (name: string) => readFlagLayer(settings).assignments.findLast((one) => one.name === name)?.text;
  const [keyFile, s3CredentialsFile] = [pathOf("backup.key_file"), pathOf("backup.s3_credentials_file")];
  return { settings, paths: { ...keyFile && { keyFile }, ...s3CredentialsFile && { s3CredentialsFile } } };
}

/** Removes the environment variables of other commands, which a node would warn about as unknown. */
export function nodeEnvironment({ io, root }: CliContext): Environment {
  const others = new Set(root.list().flatMap(({ options }) => Object.values(options).map(({ env }) => env)));
  // Both ctl and the node use this variable.
  others.delete(CONFIG_FILE_VARIABLE);
  const entries = Object.entries(io.env).filter(([name]) => !others.has(name));
  return Object.fromEntries(entries);
}

/** Creates a function that loads a node's configuration. */
export function createConfigLoader(context: CliContext, args: readonly string[]): () => Promise<LoadConfigResult> {
  return () => loadConfiguration({ args, env: nodeEnvironment(context), readFile: readFileIfThere });
}

/**
 * Loads the configuration as the node's OS user. Root switches to that user first.
 *
 * @throws {Error} If the node's data directory has another format.
 */
export async function loadConfigAsNodeUser(
  load: () => Promise<LoadConfigResult>,
  { isRoot, runs, withSecrets }: { readonly isRoot: boolean; readonly runs: boolean; readonly withSecrets: boolean },
): Promise<LoadConfigResult> {
  const first = await load();
  if (!first.ok) return first;
  // Imported lazily, so that other commands start faster.
  const { dropRootPrivileges } = await import("../../server/members/local/privileges.ts");
  const { checkHost } = await import("../../server/members/host_checks.ts");
  const { refuseOtherFormat, refuseUnmarkedDirectory } = await import("../../server/platform/state/data_directory.ts");
  if (isRoot) {
    await refuseUnmarkedDirectory(first.config.node.dataDir);
    await dropRootPrivileges(first, { runs });
  }
  // Load again as the new user, so that an unreadable file is reported now instead of on first use.
  const loaded = isRoot ? await load() : first;
  if (!loaded.ok) return loaded;
  await refuseOtherFormat(loaded.config.node.dataDir);
  return await checkHost(loaded, { withSecrets });
}

/** Loads the configuration for a command that works on this machine's node. Root becomes the node's user first. */
export async function loadLocalConfig(
  context: CliContext,
  args: readonly string[],
  { makesDirectories } = { makesDirectories: false },
): Promise<NodeConfig> {
  // Run from source, npm's packages are in root's cache, which the next user can't read.
  await import("../../server/mod.ts");
  const loaded = await loadConfigAsNodeUser(createConfigLoader(context, args), {
    isRoot: context.io.isRoot,
    runs: makesDirectories,
    withSecrets: false,
  });
  if (loaded.ok) return await withBackupSetup(loaded.config, loaded.sources);
  if (loaded.errors.some(({ isDenied }) => isDenied)) refuseWithoutSudo(context.io);
  await context.io.err(formatCheckReport(loaded));
  throw usageFailure("Nothing was done");
}

export const REWIND_OPTION = flagOption(
  "After recover --site: rewind the data, and keep only its WAL, instead of cloning",
);
