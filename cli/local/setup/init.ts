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
  join: valueOption(textType("TOKEN"), "Join the cluster that made this token", { env: "PGRAFT_JOIN_TOKEN" }),
  replace: valueOption(textType("NAME"), "With --join: take the name and the place of this dead or removed node"),
  rewind: REWIND_OPTION,
  address: valueOption(MACHINE_TYPE, "Where other nodes and clients reach this machine"),
  dir: valueOption(
    DIRECTORY_TYPE,
    "Keep everything there, not in /etc/pgraft and /var/lib/pgraft",
  ),
  allow: valueOption(
    NETWORKS_TYPE,
    "The networks of clients and nodes, which may log in with TLS and a password; else all",
  ),
  domain: valueOption(
    { ...HOSTS_TYPE, placeholder: "DOMAINS" },
    "The domains of the nodes' names; the certificate authority signs for no others",
  ),
  yes: flagOption("Take the defaults without a question"),
};

type InitOptions = Values<typeof OPTIONS>;

/** Returns the join token from the command line or a prompt; null for the first node of a new cluster. */
async function readJoinToken(options: InitOptions, prompt: Prompt): Promise<string | null> {
  // An empty --join, as from an unset variable in a script, is passed on so that it fails as an invalid token.
  if (options.join !== null) return options.join;

  const answer = await prompt("Join token (empty for a new cluster)", textType("TOKEN"), "");
  if (answer !== "") return answer;
  if (options.replace !== null) {
    throw usageFailure("--replace needs --join TOKEN: pgraft ctl token join prints one on a member");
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
      "A joining node takes the cluster's pg_hba rules and certificate authority: leave --allow and --domain out",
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
  const node = { directory, host, settings: withDataDirectory(directory, flags) };

  if (token === null) return await setUpFirstNode(node, options, prompt);
  return await setUpJoiningNode(node, token, options, io);
}

export const INIT_COMMAND: CliCommand = defineCommand({
  path: "init",
  aliases: ["ctl bootstrap init", "ctl cluster create"],
  summary: "Write the configuration, secrets and certificates of a new node",
  about: [
    "Without --join the node is the first of a new cluster, and the command prints the lines for two more. " +
    "On a terminal it asks for what the flags leave open. It overwrites nothing and starts nothing.",
    "--replace is refused while that node runs or is the primary. On its own machine, its files are moved aside. " +
    "The new node inherits its zone and site. Any other node needs --node-zone and --node-site where the members have them.",
  ],
  examples: {
    "pgraft init": "Ask, and write /etc/pgraft; run it as root",
    "pgraft init --join TOKEN": "Set up a further node",
    "pgraft init --join TOKEN --replace node2": "Set up a node that takes the place of node2",
    "pgraft init --dir node1 --address 127.0.0.1 --yes": "Set up a node in a directory, without root",
  },
  options: OPTIONS,
  args: { settings: restArguments("SETTING", "Settings for the file, as flags") },
  settingFlags: WRITTEN_FLAGS,
  run: async ({ options, args }, { io }) => {
    const flags = readWrittenFlags(args.settings);
    const isReplacement = options.replace !== null;
    if (options.rewind && !isReplacement) throw usageFailure("--rewind needs --replace with this node's name");

    const node = await setUpNode(options, flags, io);
    await printInitSummary(io, node, { isReplacement });
  },
});
