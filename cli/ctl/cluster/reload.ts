/**
 * `ctl config reload` makes PostgreSQL read its configuration files again.
 *
 * @module
 */
import type { CliCommand } from "../../framework/command.ts";
import { flagOption } from "../../framework/options.ts";
import { ctlCommand } from "../command.ts";
import { OPTIONAL_NODE_ARGUMENT } from "../node_names.ts";
import { waitTimeoutOption } from "../options.ts";
import { runTaskOnNodes, selectNodes } from "./member_tasks.ts";

export const RELOAD_COMMAND: CliCommand = ctlCommand({
  path: "ctl config reload",
  summary: "Reload the PostgreSQL configuration on one or all nodes",
  examples: { "pgraft ctl config reload --all": "Reload every node" },
  options: {
    all: flagOption("Select all database nodes; the default without NODE"),
    yes: flagOption("Ignored: this command does not ask for confirmation"),
    timeout: waitTimeoutOption(1),
  },
  args: { node: OPTIONAL_NODE_ARGUMENT },
  run: async ({ options, args }, session) => {
    const { all } = options;
    const { node } = args;
    const nodes = await selectNodes(session, { node, all: all || node === null });
    return await runTaskOnNodes(session, nodes, "reload");
  },
});
