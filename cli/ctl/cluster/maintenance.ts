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

const SWITCHES_OVER = "It is the primary: its sessions end, and a standby takes over first.";

async function enterMaintenance(session: CtlSession, flags: ConfirmFlags, node: number): Outcome {
  const needsSwitchover = isPrimary(await fetchDatabaseNode(session, node));
  if (flags.dryRun && needsSwitchover) await session.checkAction({ kind: "switchover" });

  const effects = [`${session.nameOf(node)} gets no new clients.`];
  if (needsSwitchover) effects.push(SWITCHES_OVER);
  if (flags.dryRun) return await session.printDryRun(effects);
  // Only a switchover interrupts sessions, so nothing else needs a confirmation.
  if (needsSwitchover) await session.confirm(flags, effects);

  const body = { maintenance: true };
  const response = await session.client.call("PUT /v1/nodes/:id/maintenance", { id: node, body });
  await session.printSuccess(response, `${session.nameOf(node)} is in maintenance`);
}

/** Ends maintenance mode, which also starts a stopped PostgreSQL, and waits until the node is back in service. */
async function leaveMaintenance(session: CtlSession, { dryRun }: ConfirmFlags, node: number): Outcome {
  // This throws for an unknown node, which a dry run must report too.
  await fetchDatabaseNode(session, node);
  if (dryRun) return await session.printDryRun([`${session.nameOf(node)} gets clients again.`]);

  const body = { maintenance: false };
  const response = await session.client.call("PUT /v1/nodes/:id/maintenance", { id: node, body });
  await followMember(session, node, isMemberServing);
  await session.printSuccess(response, `${session.nameOf(node)} serves again`);
}

/** Stops PostgreSQL on a node, which stays in maintenance until {@linkcode leaveMaintenance}. */
async function stopPostgres(session: CtlSession, flags: ConfirmFlags, node: number): Outcome {
  await session.checkAction({ kind: "stop", node });
  const { role } = await fetchDatabaseNode(session, node);
  const lines = [`PostgreSQL stops on ${session.nameOf(node)}, so the cluster survives one failure less.`];
  if (role === "primary") lines.push(SWITCHES_OVER);
  if (!await session.mayProceed(flags, lines)) return;

  const response = await session.client.call("POST /v1/nodes/:id/stop", { id: node }, "pgraft ctl status");
  // An unreachable member is listed as stopped too, so wait until pgraft on that node confirms the stop.
  await followMember(session, node, (member) => member.trouble_code === "kept_stopped");
  await session.printSuccess(
    response,
    `PostgreSQL is stopped on ${session.nameOf(node)} until pgraft ctl node start ${session.argumentFor(node)}`,
  );
}

export const MAINTENANCE_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl node maintenance",
    aliases: ["ctl maintenance"],
    summary: "Turn a node's maintenance mode on or off",
    about: [
      "A node in maintenance gets no clients from the routers and is never promoted. It still streams and " +
      "confirms commits. A primary switches over first.",
    ],
    examples: {
      "pgraft ctl node maintenance 2 on": "Before work on node 2",
      "pgraft ctl node maintenance 2 off": "After the work",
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
    summary: "The same as pgraft ctl node maintenance NODE on",
    examples: { "pgraft ctl node maintenance-on 2": "Before work on node 2" },
    options: OPTIONS,
    args: { node: NODE_ARGUMENT },
    run: ({ options, args }, session) => enterMaintenance(session, options, args.node),
  }),
  ctlCommand({
    path: "ctl node stop",
    aliases: ["ctl stop", "ctl cluster stop"],
    summary: "Stop PostgreSQL on a node, and keep it stopped",
    about: [
      "pgraft keeps running there and still votes. The node is in maintenance until pgraft ctl node start, also after a reboot. " +
      "Meanwhile it counts as lost: of three nodes, the others can't fail over until you start it. " +
      "It is refused unless all other members serve, and writes go on without this one. To stop pgraft itself, use your service manager or pgraft stop.",
    ],
    examples: { "pgraft ctl node stop 2": "Before work on node 2's data disk" },
    options: OPTIONS,
    args: { node: NODE_ARGUMENT },
    run: ({ options, args }, session) => stopPostgres(session, options, args.node),
  }),
  ctlCommand({
    path: "ctl node start",
    aliases: ["ctl start", "ctl cluster start", "ctl node maintenance-off", "ctl disable-maintenance"],
    summary: "End a node's maintenance, and start its PostgreSQL if it was stopped",
    examples: { "pgraft ctl node start 2": "After pgraft ctl node stop 2" },
    options: OPTIONS,
    args: { node: NODE_ARGUMENT },
    run: ({ options, args }, session) => leaveMaintenance(session, options, args.node),
  }),
];
