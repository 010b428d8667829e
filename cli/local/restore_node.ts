import { basename, dirname, join, resolve } from "node:path";
import { pathExists, resetPriority } from "../../base/mod.ts";
import type { NamedSecrets } from "../../server/backup/restore/named_secrets.ts";
import type { RestoreOptions } from "../../server/backup/restore/restore.ts";
import type { NodeConfig } from "../../server/platform/config/node_config.ts";
import {
  CONFIG_FILE_VARIABLE,
  DEFAULT_CONFIG_FILE,
  readEnvironmentLayer,
  readFlagLayer,
} from "../../server/platform/config/sources.ts";
import { CA_NOT_REPLACED, describePreviousSecret } from "../ctl/secret_notes.ts";
import type { CliContext } from "../framework/command.ts";
import { usageFailure } from "../framework/failure.ts";
import { askerOf, askForAddress, formatNextSteps } from "./init.ts";
import { loadLocalConfig, readWrittenFlags } from "./node_flags.ts";

const KEPT_CONFIGURATION = [
  CA_NOT_REPLACED,
  "Backups go to the repository in this node's configuration, or else to this one if the cluster has kept its name: check that with pgraft ctl backup list",
];

const COPY_SECRET = "Before you start another node with its previous configuration, " +
  "run pgraft ctl secret show on the restored node, and write the output to the other node's secret_file";

/** What the operator says about the node that `pgraft restore` bootstraps a cluster on. */
export interface NodeRequest {
  readonly dir: string | null;
  readonly address: string | null;
  readonly ifEmpty: boolean;
  /** The node's settings, as flags. */
  readonly settings: readonly string[];
}

/** Restores this machine's node, which it sets up first if there is none. Returns the text for the operator. */
export async function restoreNode(
  { dir, address, ifEmpty, settings }: NodeRequest,
  secrets: NamedSecrets,
  options: RestoreOptions,
  context: CliContext,
): Promise<string> {
  const { io } = context;
  const server = await import("../../server/mod.ts");
  const { assignments, configFile: named } = readFlagLayer(settings);
  const flags = assignments.map(({ name }) => name);
  if (dir !== null && named !== null) throw usageFailure("--dir and --config both name a node: leave one out");
  const given = dir === null ? named ?? (io.env[CONFIG_FILE_VARIABLE] || null) : null;
  const configFile = given ?? (dir === null ? DEFAULT_CONFIG_FILE : resolve(dir, basename(DEFAULT_CONFIG_FILE)));
  const hasFile = given !== null || await pathExists(configFile).catch(() => true);
  const hasId = [...assignments, ...readEnvironmentLayer(io.env).assignments].some(({ name }) => name === "node.id");
  const restore = async (config: NodeConfig, notes: readonly string[]): Promise<string> => {
    // A restore must not run at a higher CPU priority than PostgreSQL.
    resetPriority();
    const { lines, isRestored } = await server.restoreLocalNode(config, { ...options, isIfEmpty: ifEmpty, flags });
    if (!isRestored) return lines.join("\n");
    const isInvalidated = !server.isOperatorSupplied(await server.readOwnSecret(config));
    const secretNotes = [describePreviousSecret(isInvalidated)];
    if (isInvalidated && hasFile) secretNotes.push(COPY_SECRET);
    // A container's output is a log, in which no token belongs.
    const tokens = ifEmpty || config.cluster.members.length > 1 ? [] : await server.firstJoinTokens(config);
    const next = tokens.length > 0
      ? formatNextSteps({ config, configFile, tokens }, io).trimEnd()
      : `Start ${config.node.name}, and it bootstraps the cluster. Start the others with empty directories, and they join`;
    return [...lines, ...secretNotes, ...notes, next].join("\n");
  };
  if (hasFile || hasId && dir === null) {
    const args = hasFile ? ["--config", configFile, ...settings] : settings;
    const own = await loadLocalConfig(context, args, { makesDirectories: true });
    return await server.withNamedSecrets(
      own,
      secrets,
      own.node.dataDir,
      (config) => restore(config, KEPT_CONFIGURATION),
    );
  }
  const directory = dirname(configFile);
  const { config, notes } = await server.setUpForRestore(
    {
      directory,
      host: address ?? await askForAddress(askerOf(io, false)),
      settings: {
        ...configFile !== DEFAULT_CONFIG_FILE && { "node.data_dir": join(directory, "data") },
        ...readWrittenFlags(settings),
      },
    },
    secrets,
    options,
  );
  if (config === null) return notes.join("\n");
  // If the restore fails, the operator must know that the node is set up; the same command then goes on.
  for (const note of notes) options.onProgress(note);
  return await restore(config, []);
}
