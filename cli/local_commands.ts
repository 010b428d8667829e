import { messageOf } from "../base/mod.ts";
import { type CliCommand, defineCommand } from "./command.ts";
import { confirmAction, YES_OPTION } from "./ctl/confirmation.ts";
import { EXIT } from "./exit_codes.ts";
import type { Io } from "./io.ts";
import { loadLocalConfig, NODE_FLAGS } from "./node_flags.ts";
import { flagOption, requiredOption, restArguments } from "./options.ts";
import { escapeLines } from "./style.ts";
import { textType } from "./text_types.ts";

const NODE_ARGUMENTS = {
  args: {
    settings: restArguments("SETTING", "The settings of this node, as flags"),
  },
  ownFlags: NODE_FLAGS,
};

async function printResult(io: Io, lines: readonly string[]): Promise<number> {
  await io.out(`${escapeLines(lines.join("\n"))}\n`);
  return EXIT.ok;
}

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
