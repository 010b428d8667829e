/**
 * Restores a backup into the node of this machine. A configured node keeps its configuration; on an empty machine, a
 * node is set up first.
 *
 * @module
 */
import { basename, dirname, resolve } from "node:path";
import { nullIfSystemError, pathExists, resetPriority } from "../../../base/mod.ts";
import type { NamedSecrets } from "../../../server/backup/restore/named_secrets.ts";
import type { RestoreOptions } from "../../../server/backup/restore/restore.ts";
import type { NodeConfig } from "../../../server/platform/config/node_config.ts";
import {
  CONFIG_FILE_VARIABLE,
  DEFAULT_CONFIG_FILE,
  readEnvironmentLayer,
  readFlagLayer,
} from "../../../server/platform/config/sources.ts";
import { CA_NOT_REPLACED, describePreviousSecret } from "../../ctl/secret_notes.ts";
import type { CliContext } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import type { Io } from "../../framework/io.ts";
import { loadLocalConfig } from "../load_config.ts";
import { readWrittenFlags, withDataDirectory } from "../node_flags.ts";
import { formatNextSteps } from "../setup/next_steps.ts";
import { createPrompt, promptForAddress } from "../setup/questions.ts";

const KEPT_CONFIGURATION = [
  CA_NOT_REPLACED,
  "Backups go to the repository in this node's configuration, or else to this one if the cluster has kept its name: check that with pgraft ctl backup list",
];

const COPY_SECRET = "Before you start another node with its previous configuration, " +
  "run pgraft ctl secret show on the restored node, and write the output to the other node's secret_file";

/** The options that describe the node on which `pgraft restore` bootstraps a cluster. */
export interface NodeRequest {
  readonly dir: string | null;
  readonly address: string | null;
  readonly ifEmpty: boolean;
  /** The node's settings, as flags. */
  readonly settings: readonly string[];
}

/** Where the node's configuration comes from. */
interface NodeLocation {
  /** `flags` includes environment variables. `none` is an empty machine. */
  readonly source: "file" | "flags" | "none";
  /** The configuration file, or where it would be. */
  readonly configFile: string;
}

async function locateNode({ dir, settings }: NodeRequest, { env }: Io): Promise<NodeLocation> {
  const flags = readFlagLayer(settings);
  if (dir !== null && flags.configFile !== null) {
    throw usageFailure("--dir and --config both name a node: leave one out");
  }

  const namedFile = flags.configFile ?? (env[CONFIG_FILE_VARIABLE] || null);
  if (dir === null && namedFile !== null) return { source: "file", configFile: namedFile };

  const configFile = dir === null ? DEFAULT_CONFIG_FILE : resolve(dir, basename(DEFAULT_CONFIG_FILE));
  // An inaccessible directory may hold a node. Loading its file then reports the error.
  const mayExist = await pathExists(configFile).catch(nullIfSystemError) ?? true;
  if (mayExist) return { source: "file", configFile };

  const assignments = [...flags.assignments, ...readEnvironmentLayer(env).assignments];
  const hasId = assignments.some(({ name }) => name === "node.id");
  return { source: hasId && dir === null ? "flags" : "none", configFile };
}

/** Restores this machine's node, which it sets up first if there is none. Returns the text for the operator. */
export async function restoreNode(
  request: NodeRequest,
  secrets: NamedSecrets,
  options: RestoreOptions,
  context: CliContext,
): Promise<string> {
  const { io } = context;
  const { address, ifEmpty, settings } = request;
  const server = await import("../../../server/mod.ts");
  const { source, configFile } = await locateNode(request, io);

  async function restore(config: NodeConfig, notes: readonly string[]): Promise<string> {
    // A restore must not run at a higher CPU priority than PostgreSQL.
    resetPriority();
    const flags = readFlagLayer(settings).assignments.map(({ name }) => name);
    const { lines, isRestored } = await server.restoreLocalNode(config, { ...options, isIfEmpty: ifEmpty, flags });
    if (!isRestored) return lines.join("\n");

    const isInvalidated = !server.isOperatorSupplied(await server.readLocalSecret(config));
    const secretNotes = [describePreviousSecret(isInvalidated)];
    if (isInvalidated && source === "file") secretNotes.push(COPY_SECRET);

    // Containers use --if-empty. Their output is a log, which must not contain tokens.
    const tokens = ifEmpty || config.cluster.members.length > 1 ? [] : await server.firstJoinTokens(config);
    const nextSteps = tokens.length > 0
      ? formatNextSteps({ config, configFile, tokens }, io).trimEnd()
      : `Start ${config.node.name}, and it bootstraps the cluster. Start the others with empty directories, and they join`;
    return [...lines, ...secretNotes, ...notes, nextSteps].join("\n");
  }

  if (source !== "none") {
    const args = source === "file" ? ["--config", configFile, ...settings] : settings;
    const existing = await loadLocalConfig(context, args, { createsDirectories: true });
    return await server.withNamedSecrets(
      existing,
      secrets,
      existing.node.dataDir,
      (config) => restore(config, KEPT_CONFIGURATION),
    );
  }

  const directory = dirname(configFile);
  const host = address ?? await promptForAddress(createPrompt(io));
  const node = { directory, host, settings: withDataDirectory(directory, readWrittenFlags(settings)) };
  const { config, notes } = await server.setUpForRestore(node, secrets, options);
  if (config === null) return notes.join("\n");

  // Print these now: if the restore fails, the operator must know that the node is set up, and can repeat the command.
  for (const note of notes) options.onProgress(note);
  return await restore(config, []);
}
