import {
  checkReport,
  type Environment,
  FILE_VARIABLE,
  loadConfiguration,
  type LoadResult,
  type NodeConfig,
  readFileIfThere,
  SETTINGS,
  settingsHelp,
} from "../server/config/mod.ts";
import type { Context, OwnFlags } from "./command.ts";
import { CommandFailure, EXIT } from "./exit_codes.ts";
import { listNodes } from "./tree.ts";

/** A node's settings as flags of commands. */
export const NODE_FLAGS: OwnFlags = {
  names: ["--config", "--set", ...SETTINGS.map((setting) => setting.flag)],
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

/** Removes the environment variables of other commands, which a node would warn about as unknown. */
function nodeEnvironment({ io, root }: Context): Environment {
  const others = new Set(
    listNodes(root).flatMap(({ row }) =>
      Object.values(row.options).map(({ env }) => env)
    ),
  );
  // Both ctl and the node use this variable.
  others.delete(FILE_VARIABLE);
  const entries = Object.entries(io.env).filter(([name]) => !others.has(name));
  return Object.fromEntries(entries);
}

/**
 * Creates a function that loads a node's configuration.
 *
 * @param context The command's context.
 * @param args The node's settings as flags.
 */
export function configurationOf(
  context: Context,
  args: readonly string[],
): () => Promise<LoadResult> {
  return () =>
    loadConfiguration({
      args,
      env: nodeEnvironment(context),
      readFile: readFileIfThere,
    });
}

/**
 * Loads the configuration as the node's OS user. Root switches to that user first.
 *
 * @param load Loads the configuration.
 * @param how Whether this process is root, whether the node will run, and whether to check the secrets.
 */
export async function loadAsNode(
  load: () => Promise<LoadResult>,
  { isRoot, runs, withSecrets }: {
    readonly isRoot: boolean;
    readonly runs: boolean;
    readonly withSecrets: boolean;
  },
): Promise<LoadResult> {
  const first = await load();
  if (!first.ok) return first;
  // Imported lazily, so that other commands start faster.
  const { checkHost, leaveRoot } = await import("../server/mod.ts");
  if (!isRoot) return await checkHost(first, { withSecrets });
  await leaveRoot(first, { runs });
  // Load again as the new user, so that an unreadable file is reported now instead of on first use.
  const again = await load();
  return again.ok ? await checkHost(again, { withSecrets }) : again;
}

/**
 * Loads the configuration for a command that works on this machine's node. Root becomes the node's user first.
 *
 * @param context What the command is handed.
 * @param args The flags that are the node's.
 */
export async function loadLocalConfig(
  context: Context,
  args: readonly string[],
): Promise<NodeConfig> {
  const loaded = await loadAsNode(configurationOf(context, args), {
    isRoot: context.io.isRoot,
    runs: false,
    withSecrets: false,
  });
  if (loaded.ok) return loaded.config;
  await context.io.err(checkReport(loaded));
  throw new CommandFailure("Nothing was done", EXIT.usage);
}
