/**
 * Loads the configuration of the node on this machine. A command that was started as root permanently switches to the
 * node's OS user here, before it touches the node's data.
 *
 * @module
 */
import { withBackupSetup } from "../../server/platform/config/backup_setup.ts";
import { type LoadConfigResult, loadConfiguration } from "../../server/platform/config/load.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";
import { formatCheckReport } from "../../server/platform/config/check_report.ts";
import { readConfigFileIfExists } from "../../server/platform/config/secret_file.ts";
import { CONFIG_FILE_VARIABLE, type Environment } from "../../server/platform/config/sources.ts";
import type { CliContext } from "../framework/command.ts";
import { refuseWithoutSudo, usageFailure } from "../framework/failure.ts";

/** Returns the environment without the variables of command-line options, which a node would warn about as unknown. */
export function nodeEnvironment({ io, root }: CliContext): Environment {
  const options = root.list().flatMap((command) => Object.values(command.options));
  const optionVariables = new Set(options.map(({ env }) => env));
  // Both ctl and the node use this variable.
  optionVariables.delete(CONFIG_FILE_VARIABLE);
  const entries = Object.entries(io.env).filter(([name]) => !optionVariables.has(name));
  return Object.fromEntries(entries);
}

/** Creates a function that reads the node's configuration afresh on each call, as a reload requires. */
export function createConfigLoader(context: CliContext, args: readonly string[]): () => Promise<LoadConfigResult> {
  return () => loadConfiguration({ args, env: nodeEnvironment(context), readFile: readConfigFileIfExists });
}

interface LoadOptions {
  readonly isRoot: boolean;
  /** Whether root creates the node's directories before it drops privileges. */
  readonly createsDirectories: boolean;
  /** Whether to check the files of secrets too. */
  readonly withSecrets: boolean;
}

/**
 * Loads the configuration as the node's OS user. Root switches to that user first.
 *
 * @throws {Error} If the node's data directory has another format.
 */
export async function loadConfigAsNodeUser(
  load: () => Promise<LoadConfigResult>,
  { isRoot, createsDirectories, withSecrets }: LoadOptions,
): Promise<LoadConfigResult> {
  const initial = await load();
  if (!initial.ok) return initial;

  // Imported lazily, so that other commands start faster.
  const { dropRootPrivileges } = await import("../../server/members/local/privileges.ts");
  const { checkHost } = await import("../../server/members/local/host_checks.ts");
  const { refuseOtherFormat, refuseUnmarkedDirectory } = await import("../../server/platform/state/data_directory.ts");
  if (isRoot) {
    // Reject a data directory without a format marker before root changes anything. This check opens no file, so it is
    // safe for root. The format itself is read below, as the node's user.
    await refuseUnmarkedDirectory(initial.config.node.dataDir);
    await dropRootPrivileges(initial, { runs: createsDirectories });
  }

  // Load again as the new user, so that an unreadable file is reported now instead of on first use.
  const loaded = isRoot ? await load() : initial;
  if (!loaded.ok) return loaded;
  await refuseOtherFormat(loaded.config.node.dataDir);
  return await checkHost(loaded, { withSecrets });
}

/** Loads the configuration for a command that works on this machine's node. Root becomes the node's user first. */
export async function loadLocalConfig(
  context: CliContext,
  args: readonly string[],
  { createsDirectories } = { createsDirectories: false },
): Promise<NodeConfig> {
  // Import before dropping root: when run from source, the npm packages are in root's cache, which only root can read.
  await import("../../server/mod.ts");
  const loaded = await loadConfigAsNodeUser(createConfigLoader(context, args), {
    isRoot: context.io.isRoot,
    createsDirectories,
    withSecrets: false,
  });
  if (loaded.ok) return await withBackupSetup(loaded.config, loaded.sources);

  if (loaded.errors.some(({ isDenied }) => isDenied)) refuseWithoutSudo(context.io);
  await context.io.err(formatCheckReport(loaded));
  throw usageFailure("The configuration is invalid. Nothing was changed");
}
