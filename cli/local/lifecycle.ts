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
      "The command reads the cluster's secret from standard input; pgraft ctl token secret show prints it on a member. " +
      "With an empty line the node uses its secret_file.",
    ],
    examples: { "pgraft rejoin": "Ask for the secret, and join" },
    options: { force: flagOption("Accept a node that has not heard of its removal"), rewind: REWIND_OPTION },
    ...NODE_ARGUMENTS,
    run: async ({ options, args }, context) => {
      const { io } = context;
      const config = await loadLocalConfig(context, args.settings);
      const prompt = "The cluster's secret (empty for secret_file)";
      const input = io.inIsTerminal ? await promptForPassword(io, prompt) : await io.readLine();
      // Without input the secret is null, and the node uses its secret_file.
      const secret = input?.trim() || null;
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
