/**
 * The commands that take a node out of service and back: maintenance mode, and stopping and starting its PostgreSQL.
 *
 * @module
 */
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { requiredArgument } from "../../framework/options.ts";
import { choiceType } from "../../framework/value_types.ts";
import { ctlCommand } from "../command.ts";
import { fetchDatabaseNode, isMemberServing, isPrimary } from "../members.ts";
import { NODE_ARGUMENT } from "../node_names.ts";
import { CONFIRM_OPTIONS, type ConfirmFlags, waitTimeoutOption } from "../options.ts";
import type { CtlSession } from "../session.ts";
import { followMember } from "./member_tasks.ts";

const OPTIONS = { ...CONFIRM_OPTIONS, timeout: waitTimeoutOption(5) };

const SWITCHES_OVER = "This node is the primary. A switchover will run first, which ends the sessions on this node.";

async function enterMaintenance(session: CtlSession, flags: ConfirmFlags, node: number): Outcome {
  const needsSwitchover = isPrimary(await fetchDatabaseNode(session, node));
  if (flags.dryRun && needsSwitchover) await session.checkAction({ kind: "switchover" });

  const effects = [`${session.nameOf(node)} will receive no new client connections.`];
  if (needsSwitchover) effects.push(SWITCHES_OVER);
  if (flags.dryRun) return await session.printDryRun(effects);
  // Only a switchover interrupts sessions, so nothing else needs a confirmation.
  if (needsSwitchover) await session.confirm(flags, effects);

  const body = { maintenance: true };
  const response = await session.client.call("PUT /v1/nodes/:id/maintenance", { id: node, body });
  await session.printSuccess(response, `${session.nameOf(node)} is in maintenance mode`);
}

/** Ends maintenance mode, which also starts a stopped PostgreSQL, and waits until the node is back in service. */
async function leaveMaintenance(session: CtlSession, { dryRun }: ConfirmFlags, node: number): Outcome {
  // This throws for an unknown node, which a dry run must report too.
  await fetchDatabaseNode(session, node);
  if (dryRun) return await session.printDryRun([`${session.nameOf(node)} will receive client connections again.`]);

  const body = { maintenance: false };
  const response = await session.client.call("PUT /v1/nodes/:id/maintenance", { id: node, body });
  await followMember(session, node, isMemberServing);
  await session.printSuccess(response, `${session.nameOf(node)} is back in service`);
}

/** Stops PostgreSQL on a node, which stays in maintenance until {@linkcode leaveMaintenance}. */
async function stopPostgres(session: CtlSession, flags: ConfirmFlags, node: number): Outcome {
  await session.checkAction({ kind: "stop", node });
  const { role } = await fetchDatabaseNode(session, node);
  const lines = [
    `PostgreSQL will be stopped on ${session.nameOf(node)}. The cluster will tolerate one less node failure.`,
  ];
  if (role === "primary") lines.push(SWITCHES_OVER);
  if (!await session.mayProceed(flags, lines)) return;

  const response = await session.client.call("POST /v1/nodes/:id/stop", { id: node }, "pgraft ctl status");
  // An unreachable member is listed as stopped too, so wait until pgraft on that node confirms the stop.
  await followMember(session, node, (member) => member.status_code === "stopped_by_operator");
  await session.printSuccess(
    response,
    `PostgreSQL is stopped on ${session.nameOf(node)} until you run pgraft ctl node start ${session.argumentFor(node)}`,
  );
}

export const MAINTENANCE_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl node maintenance",
    aliases: ["ctl maintenance"],
    summary: "Enable or disable maintenance mode on a node",
    about: [
      "A node in maintenance mode receives no connections from the routers and is never promoted. It continues " +
      "to stream WAL and can be a synchronous standby. If the node is the primary, a switchover runs first.",
    ],
    examples: {
      "pgraft ctl node maintenance 2 on": "Enable maintenance mode on node 2",
      "pgraft ctl node maintenance 2 off": "Return node 2 to service",
    },
    options: OPTIONS,
    args: { node: NODE_ARGUMENT, state: requiredArgument(choiceType("STATE", ["on", "off"]), "on or off") },
    run: ({ options, args: { node, state } }, session) =>
      state === "on" ? enterMaintenance(session, options, node) : leaveMaintenance(session, options, node),
  }),
  ctlCommand({
    path: "ctl node maintenance-on",
    instead: "ctl node maintenance NODE on",
    aliases: ["ctl enable-maintenance"],
    summary: "Enable maintenance mode on a node",
    examples: { "pgraft ctl node maintenance-on 2": "Enable maintenance mode on node 2" },
    options: OPTIONS,
    args: { node: NODE_ARGUMENT },
    run: ({ options, args }, session) => enterMaintenance(session, options, args.node),
  }),
  ctlCommand({
    path: "ctl node stop",
    aliases: ["ctl stop", "ctl cluster stop"],
    summary: "Stop PostgreSQL on a node, and keep it stopped",
    about: [
      "pgraft keeps running on the node and still votes. The node stays in maintenance mode, even after a " +
      "reboot, until you run pgraft ctl node start. A stopped node counts as failed, so a three-node cluster " +
      "cannot fail over in the meantime. The command requires that all other nodes are in service and that " +
      "writes can continue without this node. To stop pgraft itself, use your service manager or pgraft stop.",
    ],
    examples: { "pgraft ctl node stop 2": "Stop PostgreSQL on node 2" },
    options: OPTIONS,
    args: { node: NODE_ARGUMENT },
    run: ({ options, args }, session) => stopPostgres(session, options, args.node),
  }),
  ctlCommand({
    path: "ctl node start",
    aliases: ["ctl start", "ctl cluster start", "ctl node maintenance-off", "ctl disable-maintenance"],
    summary: "Disable maintenance mode, and start PostgreSQL if it was stopped",
    examples: { "pgraft ctl node start 2": "Return node 2 to service" },
    options: OPTIONS,
    args: { node: NODE_ARGUMENT },
    run: ({ options, args }, session) => leaveMaintenance(session, options, args.node),
  }),
];
