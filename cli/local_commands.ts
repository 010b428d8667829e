import { messageOf } from "../base/mod.ts";
import {
  type CliCommand,
  type CliContext,
  defineCommand,
  FILE_TYPE,
  flagOption,
  listOption,
  requiredArgument,
  requiredOption,
  restArguments,
  textType,
} from "./command.ts";
import { confirmAction, YES_OPTION } from "./ctl/change.ts";
import { NODE_ID_TYPE } from "./ctl/session.ts";
import { CommandFailure, escapeLines, EXIT, type Io } from "./io.ts";
import {
  loadLocalConfig,
  NODE_FLAGS,
  readWrittenFlags,
  WRITTEN_FLAGS,
} from "./node_flags.ts";

const NODE_ARGUMENTS = {
  args: {
    settings: restArguments("SETTING", "The settings of this node, as flags"),
  },
  ownFlags: NODE_FLAGS,
};

const STOP: CliCommand = defineCommand({
  path: "stop",
  summary: "Stop the node on this machine",
  about: [
    "It waits until the node has stopped. With --postgres a primary switches over first.",
  ],
  examples: [{
    line: "pgraft stop --postgres",
    does: "Stop the node and its PostgreSQL",
  }],
  options: {
    postgres: flagOption({
      help:
        "Stop PostgreSQL whatever on_stop says, also if the node is not running",
    }),
  },
  ...NODE_ARGUMENTS,
  run: async ({ options, args }, context) => {
    const config = await loadLocalConfig(context, args.settings);
    const { stopLocalNode } = await import("../server/mod.ts");
    return await printResult(context.io, await stopLocalNode(config, options));
  },
});

const REJOIN: CliCommand = defineCommand({
  path: "rejoin",
  summary: "Make the removed node on this machine a new member",
  about: [
    "The node's data is moved aside, not deleted. A running node joins at once, a stopped one at its next start.",
    "The command reads the cluster's secret from standard input; pgraft ctl secret show prints it on a member. " +
    "With an empty line the node uses its secret_file.",
  ],
  examples: [{ line: "pgraft rejoin", does: "Ask for the secret, and join" }],
  options: {
    force: flagOption({
      help: "Accept a node that has not heard of its removal",
    }),
  },
  ...NODE_ARGUMENTS,
  run: async ({ options: { force }, args }, context) => {
    const { io } = context;
    const config = await loadLocalConfig(context, args.settings);
    if (io.inIsTerminal) {
      await io.err("The cluster's secret (empty for secret_file): ");
    }
    const secret = (await io.readLine())?.trim() || null;
    const { rejoinLocalNode } = await import("../server/mod.ts");
    return await printResult(
      io,
      await rejoinLocalNode(config, { secret, force }),
    );
  },
});

const WIPE: CliCommand = defineCommand({
  path: "wipe",
  summary: "Delete the data of the removed node on this machine",
  about: [
    "The node stops, and does not start again until pgraft rejoin. A member is refused.",
  ],
  examples: [{ line: "pgraft wipe --yes", does: "Delete without a question" }],
  options: { yes: YES_OPTION },
  ...NODE_ARGUMENTS,
  run: async ({ options: { yes }, args }, context) => {
    const { io } = context;
    const config = await loadLocalConfig(context, args.settings);
    const lines = [
      `The database and the Raft log of node ${config.node.id} will be deleted.`,
    ];
    await confirmAction({ io, signal: new AbortController().signal }, {
      lines,
      yes,
    });
    const { wipeLocalNode } = await import("../server/mod.ts");
    return await printResult(io, await wipeLocalNode(config));
  },
});

const UPGRADE: CliCommand = defineCommand({
  path: "upgrade",
  summary: "Upgrade the primary on this machine to a new major PostgreSQL",
  about: [
    "It runs pg_upgrade and keeps the old data. Clients cannot write until you have restarted the nodes with " +
    "the new version. Rehearse first; docs/upgrade.md has all steps.",
  ],
  examples: [{
    line: "pgraft upgrade --to /usr/lib/postgresql/18/bin --rehearse",
    does: "Try it on a copy, and see how long it takes",
  }],
  options: {
    to: requiredOption(textType("DIR"), {
      help: "The directory of the new version's programs",
    }),
    rehearse: flagOption({
      help: "Upgrade only a copy, while clients go on writing",
    }),
    yes: YES_OPTION,
  },
  ...NODE_ARGUMENTS,
  run: async ({ options: { to, rehearse, yes }, args }, context) => {
    const { io } = context;
    const config = await loadLocalConfig(context, args.settings);
    const interrupt = new AbortController();
    const { signal } = interrupt;
    const lines = ["Clients cannot write until the upgrade is finished."];
    if (!rehearse) await confirmAction({ io, signal }, { lines, yes });
    const server = await import("../server/mod.ts");
    const run = rehearse ? server.rehearseMajorUpgrade : server.upgradeMajor;
    const onProgress = (line: string): Promise<void> => io.err(`${line}\n`);
    // A lost SSH session must not leave pg_upgrade running beside the node.
    const release = io.onInterrupt(() => interrupt.abort(), [
      "SIGHUP",
      "SIGTERM",
    ]);
    try {
      return await printResult(
        io,
        await run(config, { binDir: to, signal, onProgress }),
      );
    } catch (error) {
      await io.err(`${escapeLines(messageOf(error))}\n`);
      return signal.aborted ? EXIT.interrupted : EXIT.failure;
    } finally {
      release();
    }
  },
});

/** The commands that work on the process and the files of this machine's node. */
export const LOCAL_COMMANDS: readonly CliCommand[] = [
  STOP,
  REJOIN,
  WIPE,
  UPGRADE,
];

async function printResult(io: Io, lines: readonly string[]): Promise<number> {
  await io.out(`${escapeLines(lines.join("\n"))}\n`);
  return EXIT.ok;
}

/** Prompts for the IDs of the lost nodes. Returns null without a terminal, or for an empty answer. */
async function askForLost(
  io: Io,
  lost: readonly number[],
): Promise<number[] | null> {
  if (!io.inIsTerminal) return null;
  await io.err(
    `Type the numbers of the nodes that are off for good (${
      lost.join(", ")
    }): `,
  );
  const answer = await io.readLine();
  const words = (answer ?? "").split(/[\s,]+/).filter((word) => word !== "");
  return words.length === 0 ? null : words.map(Number);
}

async function recover(
  given: readonly number[],
  args: readonly string[],
  context: CliContext,
): Promise<number> {
  const { io } = context;
  const config = await loadLocalConfig(context, args);
  const { openQuorumRecovery, STATE_PARTS } = await import("../server/mod.ts");
  let done: string;
  try {
    await using recovery = await openQuorumRecovery(config, STATE_PARTS);
    const { lines, lost } = recovery;
    await io.err(
      `${escapeLines(lines.join("\n"))}\n` +
        "If they ever start again with their old data, they can open a second primary: docs/operations.md says how to bar them\n",
    );
    const named = given.length > 0 ? given : await askForLost(io, lost);
    if (named === null || !recovery.isLost(named)) {
      await io.err(
        `Nothing was done. To go on, name all nodes that are off for good: --lost ${
          lost.join(",")
        }\n`,
      );
      return named === null ? EXIT.usage : EXIT.failure;
    }
    const { secret } = await recovery.commit();
    const next = recovery.wasRunning ? "this node" : "start this node, and it";
    done =
      `Done: ${next} becomes the primary. On each other machine, run pgraft rejoin with this secret:\n${secret}\n`;
  } catch (error) {
    await io.err(`Nothing was done. ${messageOf(error)}\n`);
    return EXIT.failure;
  }
  await io.out(done);
  return EXIT.ok;
}

/** `pgraft recover`. */
export const RECOVER_COMMAND: CliCommand = defineCommand({
  path: "recover",
  summary: "Go on with one node when the majority is lost for good",
  about: [
    "Run it on the survivor with the best data; its service may run. It shows what may be lost and asks. " +
    "The node is then the only member of its cluster; pgraft rejoin brings the others back.",
  ],
  examples: [
    {
      line: "pgraft recover --config /etc/pgraft/pgraft.conf",
      does: "Show what this node has, and ask which nodes are off for good",
    },
    {
      line: "pgraft recover --lost 2,3",
      does:
        "Skip the prompt: nodes 2 and 3 never start again with their old data",
    },
  ],
  options: {
    lost: listOption(NODE_ID_TYPE, {
      help: "The nodes that are off for good: all others",
      fallback: "asked for",
    }),
  },
  args: {
    settings: restArguments("SETTING", "The settings of this node, as flags"),
  },
  ownFlags: NODE_FLAGS,
  run: ({ options, args }, context) =>
    recover(options.lost, args.settings, context),
});

function isPatronis(path: string, text: string): boolean {
  return /\.ya?ml$/.test(path) || /^(scope|restapi|postgresql):/m.test(text);
}

/** `pgraft import`. */
export const IMPORT_COMMAND: CliCommand = defineCommand({
  path: "import",
  summary: "Translate a file of Patroni, ramd or the old extension",
  about: [
    "It prints a pgraft.conf. Comments at its end name each thing that has no equal, and what is still missing. " +
    "For a Patroni cluster that runs, pgraft adopt does this and the rest.",
  ],
  examples: [
    {
      line: "pgraft import patroni.yml --node-id 1",
      does: "Translate Patroni's file, and add a setting",
    },
    { line: "pgraft import ramd.conf", does: "Translate ramd's file" },
  ],
  options: {},
  args: {
    file: requiredArgument(
      FILE_TYPE,
      "A patroni.yml, a ramd.conf or the old extension's pgraft.conf",
    ),
    settings: restArguments(
      "SETTING",
      "Further settings, as flags after the file",
    ),
  },
  ownFlags: WRITTEN_FLAGS,
  run: async ({ args: { file, settings } }, { io }) => {
    if (file.startsWith("-")) {
      throw new CommandFailure(
        "Name the file first, then the settings",
        EXIT.usage,
      );
    }
    const given = { settings: readWrittenFlags(settings), notes: [] };
    const text = new TextDecoder().decode(
      await io.readFile(file).catch((error) => {
        throw new CommandFailure(
          `${file} cannot be read: ${messageOf(error)}`,
          EXIT.usage,
        );
      }),
    );
    const server = await import("../server/compat/import.ts");
    const found = isPatronis(file, text)
      ? server.importPatroni(server.parsePatroniFile(text, file))
      : server.importRam(server.parseRamFile(text, file));
    const imported = server.mergeImported(found, given);
    const gaps = await server.listImportGaps(imported);
    await io.out(server.formatImported(imported, gaps));
    const lines = [
      `Settings: ${
        Object.keys(imported.settings).length
      }. Not carried over: ${imported.notes.length}, listed at the end.`,
      ...gaps.map((gap) => `To do: ${gap}`),
    ];
    await io.err(`${escapeLines(lines.join("\n"))}\n`);
    return EXIT.ok;
  },
});
