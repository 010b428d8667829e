/**
 * `pgraft init`: collects the settings of a new node from flags and prompts. `server/members/local/init.ts` writes its
 * files.
 *
 * @module
 */
import { resolve } from "node:path";
import { splitCommaList } from "../../../base/mod.ts";
import type { InitializedNode } from "../../../server/members/local/init_files.ts";
import type { NodeChoices } from "../../../server/members/local/init_settings.ts";
import type { SettingTexts } from "../../../server/platform/config/setting_texts.ts";
import { HOSTS_TYPE } from "../../../server/platform/config/sections/value_types.ts";
import { type CliCommand, defineCommand } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import type { Io } from "../../framework/io.ts";
import { flagOption, restArguments, valueOption, type Values } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { DIRECTORY_TYPE, textType } from "../../framework/value_types.ts";
import {
  DEFAULT_CONFIG_DIRECTORY,
  readWrittenFlags,
  REWIND_OPTION,
  withDataDirectory,
  WRITTEN_FLAGS,
} from "../node_flags.ts";
import { NETWORKS_TYPE, promptForClusterSettings, promptForNetworks } from "./cluster_questions.ts";
import { printInitSummary } from "./init_summary.ts";
import { createPrompt, MACHINE_TYPE, type Prompt, promptForAddress } from "./questions.ts";

const OPTIONS = {
  join: valueOption(textType("TOKEN"), "Join an existing cluster using this join token", { env: "PGRAFT_JOIN_TOKEN" }),
  replace: valueOption(
    textType("NAME"),
    "With --join: replace this failed or removed node, reusing its name and failure domain",
  ),
  replica: flagOption("With --join: create a read replica, which never votes or becomes the primary"),
  rewind: REWIND_OPTION,
  address: valueOption(MACHINE_TYPE, "Address of this host that other nodes and clients connect to"),
  dir: valueOption(
    DIRECTORY_TYPE,
    "Directory for the node's files, instead of /etc/pgraft and /var/lib/pgraft",
  ),
  allow: valueOption(
    NETWORKS_TYPE,
    "Client and node networks allowed to connect with TLS and a password; defaults to all",
  ),
  domain: valueOption(
    { ...HOSTS_TYPE, placeholder: "DOMAINS" },
    "DNS domains of the nodes; the cluster CA issues certificates only for these domains",
  ),
  yes: flagOption("Use the defaults without prompting"),
};

type InitOptions = Values<typeof OPTIONS>;

/** Returns the join token from the command line or a prompt; null for the first node of a new cluster. */
async function readJoinToken(options: InitOptions, prompt: Prompt): Promise<string | null> {
  // An empty --join, as from an unset variable in a script, is passed on so that it fails as an invalid token.
  if (options.join !== null) return options.join;

  const answer = await prompt("Join token (leave empty to create a cluster)", textType("TOKEN"), "");
  if (answer !== "") return answer;
  if (options.replace !== null) {
    throw usageFailure(
      "--replace requires --join TOKEN. To create a token, run pgraft ctl token join on a node in the cluster",
    );
  }
  return null;
}

/** Sets up the first node of a new cluster. */
async function setUpFirstNode(node: NodeChoices, options: InitOptions, prompt: Prompt): Promise<InitializedNode> {
  const settings = await promptForClusterSettings(prompt, node.settings);
  const networks = options.allow ?? await promptForNetworks(prompt);

  const { initFirstNode } = await import("../../../server/members/local/init.ts");
  return await initFirstNode({ ...node, settings }, splitCommaList(networks), options.domain ?? []);
}

/** Sets up a node that joins an existing cluster, as a new member or as a replacement. */
async function setUpJoiningNode(
  node: NodeChoices,
  token: string,
  options: InitOptions,
  io: Io,
): Promise<InitializedNode> {
  if (options.allow !== null || options.domain !== null) {
    throw usageFailure(
      "--allow and --domain cannot be used with --join. A joining node inherits the cluster's pg_hba rules and CA",
    );
  }

  const { replace, rewind } = options;
  const choices = replace === null ? node : { ...node, replaces: replace, rewind };
  const { initJoiningNode } = await import("../../../server/members/local/init.ts");
  return await initJoiningNode(choices, token, (note) => io.err(`${escapeLine(note)}\n`));
}

/** Collects what every node needs, and sets it up as the first node or as a joining one. */
async function setUpNode(options: InitOptions, flags: SettingTexts, io: Io): Promise<InitializedNode> {
  // Check the directory first, so that the operator does not answer the questions in vain.
  const { checkInitDirectory } = await import("../../../server/members/local/init_checks.ts");
  const directory = resolve(options.dir ?? DEFAULT_CONFIG_DIRECTORY);
  const isReplacement = options.replace !== null;
  await checkInitDirectory(directory, { isReplacement });

  const prompt = createPrompt(io, options);
  const token = await readJoinToken(options, prompt);
  const host = options.address ?? await promptForAddress(prompt);
  if (options.replica && (token === null || isReplacement)) {
    throw usageFailure("--replica requires --join, and no --replace: a replacement keeps its predecessor's role");
  }
  const settings = options.replica ? { ...flags, "node.replica": "true" } : flags;
  const node = { directory, host, settings: withDataDirectory(directory, settings) };

  if (token === null) return await setUpFirstNode(node, options, prompt);
  return await setUpJoiningNode(node, token, options, io);
}

export const INIT_COMMAND: CliCommand = defineCommand({
  path: "init",
  aliases: ["ctl bootstrap init", "ctl cluster create"],
  summary: "Create the configuration, secrets and certificates for a new node",
  about: [
    "Without --join, the command sets up the first node of a new cluster and prints join commands for two more. " +
    "On a terminal, it prompts for missing values. It does not overwrite files or start the node. " +
    "The node is named after its host if that name is free; --node-name chooses another.",
    "--replace fails if the old node is running or is the primary. If the old node's files are on this host, they " +
    "are moved aside. A replacement inherits the zone and site. " +
    "Other new nodes require --node-zone and --node-site if the cluster uses zones and sites.",
  ],
  examples: {
    "pgraft init": "Set up a node interactively in /etc/pgraft (requires root)",
    "pgraft init --join TOKEN": "Set up an additional node",
    "pgraft init --join TOKEN --replica": "Set up a read replica",
    "pgraft init --join TOKEN --replace node2": "Set up a replacement for node2",
    "pgraft init --dir node1 --address 127.0.0.1 --yes": "Set up a node in a directory, without root",
  },
  options: OPTIONS,
  args: { settings: restArguments("SETTING", "Settings to write to the configuration file, as flags") },
  settingFlags: WRITTEN_FLAGS,
  run: async ({ options, args }, { io }) => {
    const flags = readWrittenFlags(args.settings);
    const isReplacement = options.replace !== null;
    if (options.rewind && !isReplacement) throw usageFailure("--rewind requires --replace with this node's name");

    const node = await setUpNode(options, flags, io);
    await printInitSummary(io, node, { isReplacement });
  },
});
