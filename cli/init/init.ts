import { dirname, join, resolve } from "node:path";
import {
  CLUSTER_SETTINGS,
  DEFAULT_CONFIG_FILE,
  HOSTS_TYPE,
  POSTGRESQL_SETTINGS,
  type SettingTexts,
} from "../../server/config/mod.ts";
import type { InitializedNode } from "../../server/init/mod.ts";
import { type CliCommand, defineCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import type { Io } from "../io.ts";
import { readWrittenFlags, WRITTEN_FLAGS } from "../node_flags.ts";
import {
  flagOption,
  type OptionValues,
  restArguments,
  valueOption,
} from "../options.ts";
import { escapeLine } from "../style.ts";
import { FILE_TYPE, textType } from "../text_types.ts";
import { formatNextSteps } from "./next_steps.ts";
import {
  askForAddress,
  askOnTerminal,
  type AskOperator,
  MACHINE_TYPE,
  NETWORKS_TYPE,
  splitNetworks,
} from "./questions.ts";

const OPTIONS = {
  join: valueOption(textType("TOKEN"), {
    help: "Join the cluster that made this token",
    env: "PGRAFT_JOIN_TOKEN",
  }),
  address: valueOption(MACHINE_TYPE, {
    help: "Where other nodes and clients reach this machine",
  }),
  dir: valueOption({ ...FILE_TYPE, placeholder: "DIRECTORY" }, {
    help: "Keep everything there, not in /etc/pgraft and /var/lib/pgraft",
  }),
  allow: valueOption(NETWORKS_TYPE, {
    help:
      "The networks of clients and nodes, which may log in with TLS and a password; else all",
  }),
  domain: valueOption({ ...HOSTS_TYPE, placeholder: "DOMAINS" }, {
    help:
      "The domains of the nodes' names; the certificate authority signs for no others",
  }),
  yes: flagOption({ help: "Take the defaults without a question" }),
};

async function askForCluster(
  ask: AskOperator,
  given: SettingTexts,
): Promise<SettingTexts> {
  const { name } = CLUSTER_SETTINGS;
  const { firstUser, firstDatabase, managed } = POSTGRESQL_SETTINGS;
  const settings = { ...given };
  settings["cluster.name"] ??= await ask(
    "Name of the cluster",
    name.type,
    name.default ?? "",
  );
  const isManaged = managed.type.parse(given["postgresql.managed"] ?? "true");
  if (isManaged.ok && !isManaged.value) return settings;
  const user = settings["postgresql.first_user"] ??= await ask(
    "First user",
    firstUser.type,
    "app",
  );
  settings["postgresql.first_database"] ??= await ask(
    "First database",
    firstDatabase.type,
    user,
  );
  return settings;
}

async function init(
  options: OptionValues<typeof OPTIONS>,
  given: SettingTexts,
  io: Io,
): Promise<InitializedNode> {
  const { checkInitDirectory, initFirstNode, initJoiningNode } = await import(
    "../../server/init/mod.ts"
  );
  const usual = dirname(DEFAULT_CONFIG_FILE);
  const directory = resolve(options.dir ?? usual);
  await checkInitDirectory(directory);
  const ask: AskOperator = io.inIsTerminal && !options.yes
    ? askOnTerminal(io)
    : (_question, _type, fallback) => Promise.resolve(fallback);
  // An unset variable in a script must not found a second cluster.
  const token = options.join ??
    (await ask("Join token (empty for a new cluster)", textType("TOKEN"), "") ||
      null);
  const host = options.address ?? await askForAddress(ask);
  const settings = directory === usual
    ? given
    : { "node.data_dir": join(directory, "data"), ...given };
  if (token === null) {
    const chosen = await askForCluster(ask, settings);
    const networks = options.allow ??
      await ask("Networks of the clients and the nodes", NETWORKS_TYPE, "all");
    return await initFirstNode(
      { directory, host, settings: chosen },
      splitNetworks(networks),
      options.domain ?? [],
    );
  }
  if (options.allow !== null || options.domain !== null) {
    throw new CommandFailure(
      "A joining node takes the cluster's pg_hba rules and certificate authority: leave --allow and --domain out",
      EXIT.usage,
    );
  }
  return await initJoiningNode(
    { directory, host, settings },
    token,
    (text) => io.err(`${escapeLine(text)}\n`),
  );
}

/** `pgraft init`. */
export const INIT_COMMAND: CliCommand = defineCommand({
  path: "init",
  aliases: ["ctl bootstrap init", "ctl cluster create"],
  summary: "Write the configuration, secrets and certificates of a new node",
  about: [
    "Without --join the node is the first of a new cluster, and the command prints the lines for two more. " +
    "On a terminal it asks for what the flags leave open. It overwrites nothing and starts nothing.",
  ],
  examples: [
    { line: "pgraft init", does: "Ask, and write /etc/pgraft; run it as root" },
    { line: "pgraft init --join TOKEN", does: "Set up a further node" },
    {
      line: "pgraft init --dir node1 --address 127.0.0.1 --yes",
      does: "Set up a node in a directory, without root",
    },
  ],
  options: OPTIONS,
  args: {
    settings: restArguments("SETTING", "Settings for the file, as flags"),
  },
  ownFlags: WRITTEN_FLAGS,
  run: async ({ options, args }, { io }) => {
    const node = await init(options, readWrittenFlags(args.settings), io);
    await io.out(formatNextSteps(node, io));
    return EXIT.ok;
  },
});
