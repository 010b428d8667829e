import { logDestructionTo, messageOf, Scope } from "../../base/mod.ts";
import { YES_OPTION } from "../ctl/options.ts";
import { CA_NOT_REPLACED } from "../ctl/secret_notes.ts";
import { type CliCommand, type CliContext, defineCommand, type Outcome } from "../framework/command.ts";
import { EXIT, usageFailure } from "../framework/failure.ts";
import type { Io } from "../framework/io.ts";
import { flagOption, listOption, requiredArgument, restArguments, valueOption } from "../framework/options.ts";
import { confirmAction } from "../framework/prompt.ts";
import { formatLines } from "../framework/text.ts";
import { FILE_TYPE, textType } from "../framework/value_types.ts";
import { loadLocalConfig, NODE_ARGUMENTS, readWrittenFlags, REWIND_OPTION, WRITTEN_FLAGS } from "./node_flags.ts";

/** Prompts for the lost nodes. Returns null without a terminal, or for an empty answer. */
async function askForLost(io: Io, lost: readonly string[]): Promise<string[] | null> {
  if (!io.inIsTerminal) return null;
  await io.err(`Type the names of the nodes that are off for good (${lost.join(", ")}): `);
  const answer = await io.readLine();
  const words = (answer ?? "").split(/[\s,]+/).filter((word) => word !== "");
  return words.length === 0 ? null : words;
}

interface RecoverFlags {
  readonly lost: readonly string[];
  readonly site: string | null;
  readonly skipArchive: boolean;
  readonly dryRun: boolean;
}

async function recover(
  { lost: given, site, skipArchive, dryRun }: RecoverFlags,
  args: readonly string[],
  context: CliContext,
): Outcome {
  const { io } = context;
  const config = await loadLocalConfig(context, args);
  const { openQuorumRecovery, STATE_PARTS, RECOVERY_ARCHIVE } = await import("../../server/mod.ts");
  let done: string;
  try {
    const request = site === null ? null : { name: site, lost: given };
    await using recovery = await openQuorumRecovery(
      config,
      STATE_PARTS,
      { ...RECOVERY_ARCHIVE, skipArchive, onProgress: (line) => io.err(formatLines(line)) },
      request,
    );
    const { lines, lost } = recovery;
    await io.err(
      formatLines(...lines) +
        "If they ever start again with their old data, they can open a second primary: docs/disasters/lost-majority.md says how to bar them\n",
    );
    if (dryRun) {
      await io.err("Dry run: nothing was changed.\n");
      return EXIT.ok;
    }
    const named = given.length > 0 ? given : await askForLost(io, lost);
    if (named === null || !recovery.isLost(named)) {
      await io.err(`Nothing was done. To go on, name all nodes that are off for good: --lost ${lost.join()}\n`);
      return named === null ? EXIT.usage : EXIT.failure;
    }
    await using showing = new Scope();
    logDestructionTo((level, line) => level === "info" && showing.spawn(() => io.err(formatLines(line))));
    showing.defer(() => logDestructionTo(null));
    await recovery.commit();
    const next = recovery.wasRunning ? "this node" : "start this node, and it";
    const outcome = site === null ? "becomes the primary" : `opens site ${site}, whose other members need no command`;
    done =
      `Done: ${next} ${outcome}. Bring back each lost node with pgraft ctl join-token here, and pgraft init --join TOKEN --replace NAME there.\n` +
      "A node that pgraft init did not set up runs pgraft rejoin, with the secret that pgraft ctl secret show prints here.\n" +
      `${CA_NOT_REPLACED}.\n`;
  } catch (error) {
    await io.err(`Nothing was done. ${messageOf(error)}\n`);
    return EXIT.failure;
  }
  await io.out(done);
  return EXIT.ok;
}

export const RECOVER_COMMAND: CliCommand = defineCommand({
  path: "recover",
  summary: "Go on with one node or site when the majority is lost for good",
  about: [
    "Run it on the survivor with the best data; its service may run. It shows what may be lost and asks. " +
    "It refuses if the WAL archive is ahead of this node, or still growing. " +
    "The node is then the only member of its cluster; pgraft init --replace brings the others back.",
    "With --site, all members of that site stay, and the best of their copies becomes the primary. They must be running.",
  ],
  examples: {
    "pgraft recover --config /etc/pgraft/pgraft.conf": "Show what this node has, and ask which nodes are off for good",
    "pgraft recover --lost node2,node3": "Skip the prompt: these two never start again with their old data",
    "pgraft recover --site west": "Go on with the members of site west, after the primary's site is lost",
  },
  options: {
    lost: listOption(textType("NODE"), "The names or IDs of the nodes that are off for good: all others", {
      fallback: "asked for",
    }),
    site: valueOption(textType("SITE"), "Keep all members of this node's site"),
    skipArchive: flagOption("Continue without the commits that only the archive has"),
    dryRun: flagOption("Say what would happen, and change nothing"),
  },
  ...NODE_ARGUMENTS,
  run: ({ options, args }, context) => recover(options, args.settings, context),
});

function isPatronis(path: string, text: string): boolean {
  return /\.ya?ml$/.test(path) || /^(scope|restapi|postgresql):/m.test(text);
}

export const IMPORT_COMMAND: CliCommand = defineCommand({
  path: "import",
  summary: "Translate a file of Patroni, ramd or the old extension",
  about: [
    "It prints a pgraft.conf. Comments at its end name each thing that has no equal, and what is still missing. " +
    "For a Patroni cluster that runs, pgraft adopt does this and the rest.",
  ],
  examples: {
    "pgraft import patroni.yml --node-id 1": "Translate Patroni's file, and add a setting",
    "pgraft import ramd.conf": "Translate ramd's file",
  },
  args: {
    file: requiredArgument(FILE_TYPE, "A patroni.yml, a ramd.conf or the old extension's pgraft.conf"),
    settings: restArguments("SETTING", "Further settings, as flags after the file"),
  },
  settingFlags: WRITTEN_FLAGS,
  run: async ({ args: { file, settings } }, { io }) => {
    if (file.startsWith("-")) throw usageFailure("Name the file first, then the settings");
    const given = { settings: readWrittenFlags(settings), notes: [] };
    const text = new TextDecoder().decode(
      await io.readFile(file).catch((error) => {
        throw usageFailure(`${file} cannot be read: ${messageOf(error)}`);
      }),
    );
    const server = await import("../../server/compat/mod.ts");
    const found = isPatronis(file, text)
      ? server.importPatroni(server.parsePatroniFile(text, file))
      : server.importRam(server.parseRamFile(text, file));
    const imported = server.mergeImported(found, given);
    const gaps = await server.listImportGaps(imported);
    await io.out(server.formatImported(imported, gaps));
    const lines = [
      `Settings: ${Object.keys(imported.settings).length}. ` +
      `Not carried over: ${imported.notes.length}, listed at the end.`,
      ...gaps.map((gap) => `To do: ${gap}`),
    ];
    await io.err(formatLines(...lines));
  },
});

export const LOCAL_COMMANDS: readonly CliCommand[] = [
  defineCommand({
    path: "stop",
    summary: "Stop the node on this machine",
    about: ["It waits until the node has stopped. With --postgres a primary switches over first."],
    examples: { "pgraft stop --postgres": "Stop the node and its PostgreSQL" },
    options: { postgres: flagOption("Stop PostgreSQL whatever on_stop says, also if the node is not running") },
    ...NODE_ARGUMENTS,
    run: async ({ options, args }, context) => {
      const config = await loadLocalConfig(context, args.settings);
      const { stopLocalNode } = await import("../../server/mod.ts");
      await context.io.out(formatLines(...await stopLocalNode(config, options)));
    },
  }),
  defineCommand({
    path: "rejoin",
    summary: "Make the removed node on this machine a new member",
    about: [
      "This is for containers and hand-written files; otherwise use pgraft init --replace. " +
      "The node's data is moved aside, not deleted. A running node joins at once, a stopped one at its next start.",
      "The command reads the cluster's secret from standard input; pgraft ctl secret show prints it on a member. " +
      "With an empty line the node uses its secret_file.",
    ],
    examples: { "pgraft rejoin": "Ask for the secret, and join" },
    options: { force: flagOption("Accept a node that has not heard of its removal"), rewind: REWIND_OPTION },
    ...NODE_ARGUMENTS,
    run: async ({ options, args }, context) => {
      const { io } = context;
      const config = await loadLocalConfig(context, args.settings);
      if (io.inIsTerminal) await io.err("The cluster's secret (empty for secret_file): ");
      const secret = (await io.readLine())?.trim() || null;
      const { rejoinLocalNode } = await import("../../server/mod.ts");
      await io.out(formatLines(...await rejoinLocalNode(config, { secret, ...options })));
    },
  }),
  defineCommand({
    path: "wipe",
    summary: "Delete the data of the removed node on this machine",
    about: ["The node stops, and does not start again until pgraft rejoin. A member is refused."],
    examples: { "pgraft wipe --yes": "Delete without a question" },
    options: { yes: YES_OPTION },
    ...NODE_ARGUMENTS,
    run: async ({ options: { yes }, args }, context) => {
      const { io } = context;
      const config = await loadLocalConfig(context, args.settings);
      if (!yes) await confirmAction(io, [`The database and the Raft log of ${config.node.name} will be deleted.`]);
      const { wipeLocalNode } = await import("../../server/mod.ts");
      await io.out(formatLines(...await wipeLocalNode(config)));
    },
  }),
];
