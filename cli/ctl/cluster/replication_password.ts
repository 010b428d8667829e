/**
 * `ctl replication password` rotates the password with which a node streams from the others.
 *
 * @module
 */
import type { CliCommand } from "../../framework/command.ts";
import { flagOption } from "../../framework/options.ts";
import { ctlCommand } from "../command.ts";
import { OPTIONAL_NODE_ARGUMENT } from "../node_names.ts";
import { runTaskOnNodes, selectNodes } from "./member_tasks.ts";

export const REPLICATION_PASSWORD_COMMAND: CliCommand = ctlCommand({
  path: "ctl replication password",
  summary: "Rotate a node's replication password",
  about: [
    "The node generates the password and does not reveal it. Replication connections with the old password " +
    "are closed, and the node reconnects immediately. No write is lost; commits may wait briefly.",
  ],
  examples: { "pgraft ctl replication password --all": "Rotate each node's replication password in turn" },
  options: { all: flagOption("Select all database nodes") },
  args: { node: OPTIONAL_NODE_ARGUMENT },
  run: async ({ options, args }, session) => {
    const { all } = options;
    const { node } = args;
    const nodes = await selectNodes(session, { node, all });
    return await runTaskOnNodes(session, nodes, "password");
  },
});
