/**
 * `pgraft eject`: converts a stopped node's data directory into that of a standalone PostgreSQL server.
 *
 * @module
 */
import { currentUserAndGroup, quoteShellWord } from "../../base/mod.ts";
import { YES_OPTION } from "../ctl/options.ts";
import { type CliCommand, defineCommand } from "../framework/command.ts";
import { flagOption } from "../framework/options.ts";
import { confirmAction } from "../framework/prompt.ts";
import { formatLines } from "../framework/text.ts";
import { loadLocalConfig } from "./load_config.ts";
import { NODE_ARGUMENTS } from "./node_flags.ts";

export const EJECT_COMMAND: CliCommand = defineCommand({
  path: "eject",
  summary: "Convert this stopped node to standalone PostgreSQL. Use it when pgraft cannot run, or to uninstall it",
  about: [
    "The command requires no quorum and no authentication, and deletes no data. It reports which commits may be " +
    "missing on this node, asks for confirmation, and prints the command that starts PostgreSQL. To keep using " +
    "pgraft after losing the quorum, use pgraft recover instead. If no node has usable data, use pgraft restore.",
    "Eject only one node, and keep all other nodes shut down permanently. If the command is interrupted, run it again.",
  ],
  examples: {
    "pgraft eject --dry-run": "Show this node's WAL position, to compare it with the other nodes",
    "pgraft eject": "Eject this node after confirmation",
  },
  options: { yes: YES_OPTION, dryRun: flagOption("Show what would be done without changing anything") },
  ...NODE_ARGUMENTS,
  run: async ({ options: { yes, dryRun }, args }, context) => {
    const { io } = context;
    const config = await loadLocalConfig(context, args.settings);

    const { ejectLocalNode, STATE_PARTS } = await import("../../server/mod.ts");
    const ejected = await ejectLocalNode(config, STATE_PARTS, {
      // Returning false ends a dry run before any change, and makes the result null. A declined prompt throws.
      confirm: async (lines) => {
        if (yes || dryRun) await io.err(formatLines(...lines));
        else await confirmAction(io, lines);
        return !dryRun;
      },
      note: (line) => io.err(formatLines(line)),
    });
    if (ejected === null) return await io.err("Dry run: nothing was changed.\n");

    // `isRoot` tells how the command was started. Loading the configuration has since switched to the node's user.
    const sudo = io.isRoot ? `sudo -u ${quoteShellWord(currentUserAndGroup().user)} ` : "";
    await io.out(formatLines(...ejected.lines, `  ${sudo}${ejected.startCommand}`));
  },
});
