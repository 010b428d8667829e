/**
 * `ctl node` and `ctl raft promote`: list, add, promote and remove the members of the Raft group.
 *
 * @module
 */
import { formatHostPort, parseHost, parseHostPort } from "../../../base/mod.ts";
import type { NodeJson } from "../../../server/status/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { CommandFailure, EXIT, usageFailure } from "../../framework/failure.ts";
import { flagOption, optionalArgument, requiredArgument, valueOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { choiceType, textType, wholeNumberType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { NODE_ARGUMENT, NODE_ID_TYPE, NODE_TYPE } from "../node_names.ts";
import { CONFIRM_OPTIONS, type ConfirmFlags, WIDE_OPTION } from "../options.ts";
import type { DraftBody } from "../request.ts";
import { CA_NOT_REPLACED, describePreviousSecret } from "../secret_notes.ts";
import type { CtlSession } from "../session.ts";
import { formatCell, formatElapsed, type TableCell, tableLinesWithout } from "../table.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "../watch.ts";

const MAX_PORT = 65535;

const COLUMNS = ["ID", "NAME", "ROLE", "LEADER", "RAFT ADDRESS", "API", "MATCH", "ACTIVE", "LAST CONTACT"];

function raftCells(node: NodeJson): TableCell[] {
  return [
    formatCell(node.id),
    node.name,
    node.role,
    node.leader ? { text: "yes", style: "bold" } : "no",
    node.raft_address,
    formatCell(node.api),
    formatCell(node.match_index),
    node.active ? "yes" : { text: "no", style: "red" },
    formatElapsed(node.last_contact_ms),
  ];
}

/** The output of `pgraft ctl node list`, for all members or the one with the ID `only`. */
export async function fetchNodeTable(
  { client, paint }: CtlSession,
  { wide, only }: { readonly wide: boolean; readonly only: number | null } = { wide: false, only: null },
): Promise<WatchOutput> {
  const all = await client.call("GET /v1/nodes");
  const isSelected = ({ id }: { id: number }): boolean => only === null || id === only;
  const nodes = all.nodes.filter(isSelected);
  if (only !== null && nodes.length === 0) {
    throw new CommandFailure(`Node ${only} is not a member of the cluster`, EXIT.failure, [
      "Run pgraft ctl node list to list the nodes",
    ], "not_found");
  }

  // PostgreSQL's state appears only in the machine-readable output.
  const cluster = await client.cluster();
  const members = cluster.members.filter(isSelected);
  const text = tableLinesWithout(wide ? [] : ["MATCH", "LAST CONTACT"], COLUMNS, nodes.map(raftCells), paint);
  return { body: { ...all, nodes, members }, text };
}

/** Parses a Raft address that is given as `HOST:PORT`, or as a host and a separate port. */
function raftAddress(address: string, port: number | null): string {
  if (port === null) {
    const hostPort = parseHostPort(address);
    if (hostPort !== null) return formatHostPort(hostPort);
  } else {
    const host = parseHost(address);
    if (host !== null) return formatHostPort({ host, port });
  }
  throw usageFailure(`Invalid node address "${address}": expected HOST:PORT, such as 10.0.0.4:7400`);
}

/** Removes a member after a confirmation, and lists the credentials that its machine may still hold. */
async function removeNode(
  session: CtlSession,
  options: ConfirmFlags & { readonly force: boolean },
  id: number,
): Promise<void> {
  const { force, dryRun } = options;
  if (dryRun) await session.checkAction({ kind: "remove", node: id, force });
  const lines = [
    `${session.nameOf(id)} will be removed permanently, and its PostgreSQL server will be stopped. The node ` +
    "can rejoin only with an empty directory.",
  ];
  if (!await session.mayProceed(options, lines)) return;

  const response = await session.client.call("DELETE /v1/nodes/:id", { id, force });
  const address = escapeLine(response.api ?? "its address");
  await session.printSuccess(response, [
    `${session.nameOf(id)} was removed from the cluster`,
    `${describePreviousSecret(response.secret_invalidated)}.`,
    `Remove ${address} from --api of every standalone router and script.`,
    "The removed host may still have the data, passwords, API tokens, backup credentials and the webhook secret.",
    `${CA_NOT_REPLACED}.`,
  ]);
}

export const NODES_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl node",
    aliases: ["ctl nodes"],
    summary: "List, add, remove, stop and rebuild nodes; drain their routers",
    examples: { "pgraft ctl node list": "List all nodes" },
  },
  ctlCommand({
    path: "ctl node list",
    aliases: ["ctl node ls", "ctl show nodes", "ctl list-nodes", "ctl node show", "ctl node status"],
    summary: "List nodes, their addresses and voting status",
    about: ["--json prints the response of /v1/nodes, plus each node's PostgreSQL state from /v1/cluster."],
    examples: {
      "pgraft ctl node list": "List all nodes",
      "pgraft ctl node list --watch 1 --json": "Print one line of JSON every second",
    },
    options: { watch: WATCH_OPTION, wide: WIDE_OPTION },
    args: { node: optionalArgument(NODE_TYPE, "Show only this node") },
    run: ({ options, args }, session) =>
      printOrWatch(session, options.watch, () => fetchNodeTable(session, { wide: options.wide, only: args.node })),
  }),
  ctlCommand({
    path: "ctl node add",
    aliases: ["ctl add-node", "ctl cluster add-node", "ctl replica add"],
    summary: "Add a node to the Raft group manually",
    about: [
      "To set up a new host, see pgraft ctl token join.",
      "A node started with cluster.join is added automatically. Use this command only if that is not possible. " +
      "By default, the node is added as a learner (a non-voting member).",
    ],
    examples: { "pgraft ctl node add 4 10.0.0.4:7400": "Add node 4" },
    options: {
      role: valueOption(
        choiceType("ROLE", ["voter", "witness", "learner"]),
        "The Raft role: voter, witness or learner",
      ),
      expectedConfiguration: valueOption(
        wholeNumberType("INDEX", 0),
        "Fail if the membership has changed since this configuration_index",
      ),
    },
    args: {
      id: requiredArgument(NODE_ID_TYPE, "The node ID"),
      address: requiredArgument(textType("HOST[:PORT]"), "The node's Raft address (raft.advertise)"),
      port: optionalArgument(wholeNumberType("PORT", 1, MAX_PORT), "The port, if the address has none"),
    },
    run: async ({ options, args }, session) => {
      const { role, expectedConfiguration } = options;
      const address = raftAddress(args.address, args.port);
      const body: DraftBody<"POST /v1/nodes"> = { id: args.id, raft_address: address };
      if (role !== null) body.role = role;
      if (expectedConfiguration !== null) body.expected_configuration_index = expectedConfiguration;

      const response = await session.client.call("POST /v1/nodes", { body });
      await session.printSuccess(response, `${session.nameOf(args.id)} at ${address} was added to the cluster`);
    },
  }),
  ctlCommand({
    path: "ctl node remove",
    aliases: ["ctl node rm", "ctl remove-node", "ctl cluster remove-node", "ctl replica remove"],
    summary: "Remove a node from the cluster",
    about: [
      "The node's key is revoked, as is a cluster secret that pgraft generated. A secret you supplied stays valid.",
    ],
    examples: {
      "pgraft ctl node remove 4": "Remove node 4",
      "pgraft ctl node remove 4 --force": "Remove node 4 even if too few running nodes would remain",
    },
    options: {
      force: flagOption("Remove the node even if too few running nodes would remain, or writes would stop", {
        short: "f",
      }),
      ...CONFIRM_OPTIONS,
    },
    args: { id: NODE_ARGUMENT },
    run: ({ options, args }, session) => removeNode(session, options, args.id),
  }),
];

export const PROMOTE_LEARNER_COMMAND: CliCommand = ctlCommand({
  path: "ctl raft promote",
  summary: "Promote a read replica or a learner to a voter",
  examples: { "pgraft ctl raft promote 4": "Make node 4 a voter after it has caught up" },
  args: { id: NODE_ARGUMENT },
  run: async ({ args }, session) => {
    const body = await session.client.call("POST /v1/nodes/:id/promote", { id: args.id });
    const outcome = body.promoted ? "is a voter" : "will vote when the primary is in its site";
    await session.printSuccess(body, `${session.nameOf(args.id)} ${outcome}`);
  },
});

export const DEMOTE_VOTER_COMMAND: CliCommand = ctlCommand({
  path: "ctl raft demote",
  summary: "Turn a voter into a read replica",
  about: [
    "A read replica never votes, confirms commits or becomes the primary. At least three voters and enough " +
    "synchronous standbys must remain. To undo this, run pgraft ctl raft promote.",
  ],
  examples: { "pgraft ctl raft demote 4": "Make node 4 a read replica" },
  args: { id: NODE_ARGUMENT },
  run: async ({ args }, session) => {
    const body = await session.client.call("POST /v1/nodes/:id/demote", { id: args.id });
    await session.printSuccess(body, `${session.nameOf(args.id)} is a read replica`);
  },
});
