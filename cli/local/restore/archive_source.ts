/**
 * Finds the backup repository for `pgraft archive`, which runs on a node's machine as well as on one without a node.
 *
 * @module
 */
import { messageOf, pathExists } from "../../../base/mod.ts";
import type { ArchiveSource } from "../../../server/backup/restore/archive_source.ts";
import { loadBackupSettings } from "../../../server/platform/config/load.ts";
import { readConfigFileIfExists } from "../../../server/platform/config/secret_file.ts";
import { formatConfigProblem } from "../../../server/platform/config/sources.ts";
import type { CliContext } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import { createConfigLoader, nodeEnvironment } from "../load_config.ts";
import { resolveSecretFlags, withRepositoryFlag } from "./repository_flags.ts";

/**
 * Loads the settings of the repository. On a node's machine, root then switches to the node's user: that user can
 * change the settings, the key and rclone's configuration, and could otherwise make root act on its behalf.
 */
export async function loadArchiveSource(
  context: CliContext,
  settings: readonly string[],
  target: string | null,
  signal = new AbortController().signal,
): Promise<ArchiveSource> {
  const withAbsolutePaths = resolveSecretFlags(settings).settings;
  const args = withRepositoryFlag(withAbsolutePaths, target);

  // The loader does not report whether it has found a file, so observe its reads.
  let hasConfigFile = false;
  const readFile = async (path: string): Promise<string | null> => {
    const text = await readConfigFileIfExists(path);
    hasConfigFile ||= text !== null;
    return text;
  };
  const source = await loadBackupSettings(args, nodeEnvironment(context), readFile).catch((error) => {
    throw usageFailure(messageOf(error));
  });

  if (context.io.isRoot) {
    const hasNode = hasConfigFile || await pathExists(source.dataDir);
    if (hasNode) await switchToNodeUser(context, args);
  }
  return { ...source, signal };
}

/** Drops root privileges. The user's name is in the node's configuration, so all of that must be valid. */
async function switchToNodeUser(context: CliContext, args: readonly string[]): Promise<void> {
  const node = await createConfigLoader(context, args)();
  if (!node.ok) {
    const problems = node.errors.map(formatConfigProblem).join("; ");
    throw usageFailure(
      `Could not switch from root to the node's OS user, because the node's configuration is invalid: ${problems}. ` +
        "Fix the configuration, or run the command as that user, for example with sudo -u postgres",
    );
  }
  const { dropRootPrivileges } = await import("../../../server/mod.ts");
  await dropRootPrivileges(node, { runs: false });
}
