/**
 * `ctl node reinit` replaces a standby's data directory with a new clone.
 *
 * @module
 */
import type { CliCommand } from "../../framework/command.ts";
import { flagOption } from "../../framework/options.ts";
import { ctlCommand } from "../command.ts";
import { NODE_ARGUMENT } from "../node_names.ts";
import { ALLOW_DOWNTIME_OPTION, ALWAYS_WAIT_OPTION, CONFIRM_OPTIONS, waitTimeoutOption } from "../options.ts";
import { runTaskOnNodes, type TaskBody } from "./member_tasks.ts";

export const REINIT_COMMAND: CliCommand = ctlCommand({
  path: "ctl node reinit",
  aliases: ["ctl replica rebuild"],
  summary: "Replace a standby's data directory with a new clone",
  about: [
    "Only the blocks that differ from the old data directory are transferred. That directory is kept until the " +
    "new clone is streaming. If commits depend on this standby, " +
    "pgraft first waits for other standbys to acknowledge them. The request is rejected if too few other " +
    "standbys are streaming.",
    "Use --discard if there is not enough disk space for both data directories. This requires a primary that " +
    "is accepting connections and has all WAL of the old data directory.",
  ],
  examples: {
    "pgraft ctl node reinit 3 --yes": "Clone node 3 again",
    "pgraft ctl node reinit 3 --discard": "Rebuild node 3, whose disk is full",
  },
  options: {
    discard: flagOption("Overwrite the old data directory in place"),
    allowDowntime: ALLOW_DOWNTIME_OPTION,
    ...CONFIRM_OPTIONS,
    wait: ALWAYS_WAIT_OPTION,
    timeout: waitTimeoutOption(360),
  },
  args: { node: NODE_ARGUMENT },
  run: async ({ options, args }, session) => {
    const { node } = args;
    const { discard, allowDowntime } = options;
    const body: TaskBody = {};
    if (discard) body.discard = true;
    if (allowDowntime) body.allow_downtime = true;
    if (options.dryRun) await session.checkAction({ kind: "task", node, task: "reinit", ...body });

    const deleted = discard ? "deleted, and then " : "";
    const lines = [
      `The data directory of ${session.nameOf(node)} will be ${deleted}replaced with a clone of the primary.`,
    ];
    if (!await session.mayProceed(options, lines)) return;
    return await runTaskOnNodes(session, [node], "reinit", body);
  },
});
