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
    "It is the emergency exit, and the way to leave pgraft. It needs no leader, no majority and no login, " +
    "and deletes no data. It says what this copy may lack, asks, and prints the command that starts the server.",
    "All other nodes must stay off for good, and only one copy may be ejected. If it is interrupted, run it again.",
  ],
  examples: {
    "pgraft eject --dry-run": "Show how far this copy is, to compare it with the others",
    "pgraft eject": "Ask, and eject",
  },
  options: { yes: YES_OPTION, dryRun: flagOption("Say what would happen, and change nothing") },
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
