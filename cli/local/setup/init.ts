/**
 * `pgraft init`: collects the settings of a new node from flags and prompts. `server/members/local/init.ts` writes its
 * files.
 *
 * @module
 */
import { resolve } from "node:path";
import { ipBytes, splitCommaList } from "../../../base/mod.ts";
import { describeMachine, formatTuned, tuneUnsetParameters } from "../../../server/ha/postgres/tuning.ts";
import type { InitializedNode } from "../../../server/members/local/init.ts";
import type { NodeConfig } from "../../../server/platform/config/node_config.ts";
import type { SettingTexts } from "../../../server/platform/config/report.ts";
import { BACKUP_SETTINGS } from "../../../server/platform/config/sections/backup.ts";
import { POSTGRESQL_SETTINGS } from "../../../server/platform/config/sections/postgresql.ts";
import { HOSTS_TYPE } from "../../../server/platform/config/sections/value_types.ts";
import { CLUSTER_SETTINGS } from "../../../server/platform/config/settings.ts";
import { CA_NOT_REPLACED } from "../../ctl/secret_notes.ts";
import { type CliCommand, defineCommand } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import type { Io } from "../../framework/io.ts";
import { flagOption, restArguments, valueOption, type Values } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { DIRECTORY_TYPE, textType, valueType } from "../../framework/value_types.ts";
import {
  DEFAULT_CONFIG_DIRECTORY,
  readWrittenFlags,
  REWIND_OPTION,
  withDataDirectory,
  WRITTEN_FLAGS,
} from "../node_flags.ts";
import { formatNextSteps } from "./next_steps.ts";
import { createPrompt, MACHINE_TYPE, type Prompt, promptForAddress } from "./questions.ts";

/** Whether `text` is a network in CIDR notation, or `all`. */
function isNetwork(text: string): boolean {
  const [, host = "", bits] = /^(.+)\/(\d+)$/.exec(text) ?? [];
  const bytes = ipBytes(host);
  return bytes ? Number(bits) <= 8 * bytes.length : text === "all";
}

/** The networks that may log in. */
const NETWORKS_TYPE = valueType(
  "NETWORKS",
  "all, or networks such as 10.0.0.0/24,10.1.0.0/16",
  (text) => splitCommaList(text).every(isNetwork) ? text : null,
);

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

/** Completes the settings of a new cluster with the operator's answers. */
async function promptForCluster(prompt: Prompt, flags: SettingTexts): Promise<SettingTexts> {
  const { name } = CLUSTER_SETTINGS;
  const { firstUser, firstDatabase, managed } = POSTGRESQL_SETTINGS;
  const settings = { ...flags };
  settings["cluster.name"] ??= await prompt("Name of the cluster", name.type, name.default ?? "");
  const isManaged = managed.type.parse(flags["postgresql.managed"] ?? "true");
  if (isManaged.ok && !isManaged.value) return settings;

  settings["postgresql.first_user"] ??= await prompt("First user", firstUser.type, "app");
  const user = settings["postgresql.first_user"];
  settings["postgresql.first_database"] ??= await prompt("First database", firstDatabase.type, user);
  const target = settings["backup.target"] ??
    await prompt(
      "Backup target (a shared directory or s3://BUCKET/PREFIX; empty for later)",
      BACKUP_SETTINGS.target.type,
      "",
    );
  if (target !== "") settings["backup.target"] = target;
  return settings;
}

/** Sets up the first node of a new cluster, or a joining node if there is a token. */
async function init(options: Values<typeof OPTIONS>, flags: SettingTexts, io: Io): Promise<InitializedNode> {
  const { checkInitDirectory, initFirstNode, initJoiningNode } = await import("../../../server/members/local/init.ts");
  const directory = resolve(options.dir ?? DEFAULT_CONFIG_DIRECTORY);
  const { replace, rewind } = options;
  if (rewind && replace === null) throw usageFailure("--rewind needs --replace with this node's name");
  await checkInitDirectory(directory, replace !== null);

  const prompt = createPrompt(io, options);
  // Only an empty answer means a new cluster. An empty --join, as from an unset variable in a script, must fail.
  const token = options.join ?? (await prompt("Join token (empty for a new cluster)", textType("TOKEN"), "") || null);
  if (token === null && replace !== null) {
    throw usageFailure("--replace needs --join TOKEN: pgraft ctl join-token prints one on a member");
  }
  const host = options.address ?? await promptForAddress(prompt);
  const settings = withDataDirectory(directory, flags);

  if (token === null) {
    const chosen = await promptForCluster(prompt, settings);
    const networks = options.allow ?? await prompt("Networks of the clients and the nodes", NETWORKS_TYPE, "all");
    return await initFirstNode({ directory, host, settings: chosen }, splitCommaList(networks), options.domain ?? []);
  }

  if (options.allow !== null || options.domain !== null) {
    throw usageFailure(
      "A joining node takes the cluster's pg_hba rules and certificate authority: leave --allow and --domain out",
    );
  }
  const node = { directory, host, settings };
  const request = replace === null ? node : { ...node, replaces: replace, rewind };
  return await initJoiningNode(request, token, (text) => io.err(`${escapeLine(text)}\n`));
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
    const node = await init(options, readWrittenFlags(args.settings), io);
    const { configFile, config: { node: { id, name }, cluster } } = node;
    await io.out(
      `Wrote ${configFile}, secrets and certificates for ${name} (ID ${id}) of ${cluster.name}` +
        `${formatFailureDomain(node.config)}.\n${await formatTuning(node.config)}${formatNextSteps(node, io)}`,
    );

    // A replacement gets no link to the web UI: it would be signed with the secret that the replacement invalidates.
    if (options.replace !== null) {
      return await io.out(
        `\nReplacing a member invalidates the cluster secret, unless you supplied it: start this node before you create another join token.\n${CA_NOT_REPLACED}.\n`,
      );
    }
    const { firstLinkLines } = await import("../../../server/web_ui/links.ts");
    await io.out(`\n${await firstLinkLines(node.config)}`);
  },
});

async function formatTuning(config: NodeConfig): Promise<string> {
  const { tune, parameters, nodesPerMachine: nodes } = config.postgresql;
  if (!tune || config.cluster.adopt) return "";
  const { measureMachine } = await import("../../../server/ha/postgres/resources.ts");
  const machine = await measureMachine(config);
  return [
    `\nPostgreSQL will be sized to ${describeMachine(machine)}${nodes > 1 ? `, as one of ${nodes} nodes here` : ""}:`,
    ...tuneUnsetParameters(machine, parameters).map((parameter) => `  ${formatTuned(parameter)}`),
    "Your own values in [postgresql.parameters] win. Later, pgraft ctl tune sizes it anew.\n",
  ].join("\n");
}

/** Names the node's zone and site, which a replacement may have inherited without the operator's input. */
function formatFailureDomain({ node: { zone, site } }: NodeConfig): string {
  const parts: string[] = [];
  if (zone) parts.push(`zone ${zone}`);
  if (site) parts.push(`site ${site}`);
  return parts.length === 0 ? "" : `, in ${parts.join(" of ")}`;
}
