/**
 * The commands that stop the node on this machine, and that rejoin or wipe it after its removal.
 *
 * The server is imported on demand, so that other commands start faster.
 *
 * @module
 */
import { YES_OPTION } from "../ctl/options.ts";
import { type CliCommand, defineCommand } from "../framework/command.ts";
import { flagOption } from "../framework/options.ts";
import { confirmAction, promptForPassword } from "../framework/prompt.ts";
import { formatLines } from "../framework/text.ts";
import { loadLocalConfig } from "./load_config.ts";
import { NODE_ARGUMENTS, REWIND_OPTION } from "./node_flags.ts";

export const LIFECYCLE_COMMANDS: readonly CliCommand[] = [
  defineCommand({
    path: "stop",
    summary: "Stop the node on this host",
    about: ["Waits until the node has stopped. With --postgres, a primary performs a switchover first."],
    examples: { "pgraft stop --postgres": "Stop the node and its PostgreSQL" },
    options: { postgres: flagOption("Stop PostgreSQL despite the on_stop setting, even if pgraft is not running") },
    ...NODE_ARGUMENTS,
    run: async ({ options, args }, context) => {
      const config = await loadLocalConfig(context, args.settings);
      const { stopLocalNode } = await import("../../server/mod.ts");
      await context.io.out(formatLines(...await stopLocalNode(config, options)));
    },
  }),
  defineCommand({
    path: "rejoin",
    summary: "Add the removed node on this host back to its cluster",
    about: [
      "Use this command for containers and manually configured nodes; otherwise use pgraft init --replace. The " +
      "node's data is moved aside, not deleted. " +
      "A running node joins immediately, and a stopped node joins at its next start.",
      "The cluster secret is read from standard input. To print it, run pgraft ctl token secret show on a node in " +
      "the cluster. If the input is empty, the node uses its secret_file.",
    ],
    examples: { "pgraft rejoin": "Prompt for the cluster secret and rejoin" },
    options: { force: flagOption("Rejoin even if this node has no record of its removal"), rewind: REWIND_OPTION },
    ...NODE_ARGUMENTS,
    run: async ({ options, args }, context) => {
      const { io } = context;
      const config = await loadLocalConfig(context, args.settings);
      const prompt = "Cluster secret (leave empty to use secret_file)";
      const input = io.inIsTerminal ? await promptForPassword(io, prompt) : await io.readLine();
      // Without input the secret is null, and the node uses its secret_file.
      const secret = input?.trim() || null;
      const { rejoinLocalNode } = await import("../../server/mod.ts");
      await io.out(formatLines(...await rejoinLocalNode(config, { secret, ...options })));
    },
  }),
  defineCommand({
    path: "wipe",
    summary: "Delete the data of the removed node on this host",
    about: [
      "The node is stopped, and cannot start again until you run pgraft rejoin. " +
      "The command fails if the node has not been removed from the cluster.",
    ],
    examples: { "pgraft wipe --yes": "Delete the data without asking for confirmation" },
    options: { yes: YES_OPTION },
    ...NODE_ARGUMENTS,
    run: async ({ options: { yes }, args }, context) => {
      const { io } = context;
      const config = await loadLocalConfig(context, args.settings);
      if (!yes) {
        await confirmAction(io, [
          `The PostgreSQL data directory and the Raft log of ${config.node.name} will be deleted.`,
        ]);
      }
      const { wipeLocalNode } = await import("../../server/mod.ts");
      await io.out(formatLines(...await wipeLocalNode(config)));
    },
  }),
];
