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

/** The environment without what belongs to other commands, of which a node would warn. */
function nodeEnvironment({ io, root }: Context): Environment {
  const others = new Set(
    listNodes(root).flatMap(({ row }) =>
      Object.values(row.options).map(({ env }) => env)
    ),
  );
  // Who calls a node may name its configuration too.
  others.delete(FILE_VARIABLE);
  const entries = Object.entries(io.env).filter(([name]) => !others.has(name));
  return Object.fromEntries(entries);
}

/**
 * Makes what reads a node's configuration.
 *
 * @param context What the command is handed.
 * @param args The flags that are the node's.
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
 * Reads a configuration as the user that the node runs as: root becomes that user first.
 *
 * @param load Reads it.
 * @param how Whether root runs this process, whether the node will run, and whether secrets are looked at.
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
  // Only here, so that no other command waits for all of a node to be loaded.
  const { checkHost, leaveRoot } = await import("../server/mod.ts");
  if (!isRoot) return await checkHost(first, { withSecrets });
  await leaveRoot(first, { runs });
  // What this user can't read is said now, and not when it is needed.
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
