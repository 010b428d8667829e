import type { MemberJson } from "../../../server/ha/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { CommandFailure, commandFailure, EXIT, usageFailure } from "../../framework/failure.ts";
import { flagOption, requiredArgument } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { choiceType } from "../../framework/value_types.ts";
import { formatCell } from "../output.ts";
import { formatMemberState } from "../postgres.ts";
import {
  ALWAYS_WAIT_OPTION,
  CONFIRM_OPTIONS,
  type ConfirmFlags,
  ctlCommand,
  type CtlSession,
  NODE_ARGUMENT,
  OPTIONAL_NODE_ARGUMENT,
} from "../session.ts";
import { followWork, waitTimeoutOption } from "../status.ts";

const OPTIONS = { ...CONFIRM_OPTIONS, timeout: waitTimeoutOption(5) };
export const ALLOW_DOWNTIME_OPTION = flagOption("Go on although writes would stop until a standby streams");
const SWITCHES_OVER = "It is the primary: its sessions end, and a standby takes over first.";

async function readMembers({ client }: CtlSession): Promise<MemberJson[]> {
  const cluster = await client.cluster();
  return cluster.members.filter((one) => one.kind === "data");
}

/** Reads a member with PostgreSQL. Throws if there is none with that ID. */
export async function fetchDataMember(session: CtlSession, node: number): Promise<MemberJson> {
  const member = (await readMembers(session)).find(({ id }) => id === node);
  if (member) return member;
  throw new CommandFailure(`Node ${node} is no member with PostgreSQL`, EXIT.failure, [
    "pgraft ctl status shows the members",
  ], "not_found");
}

/** Whether a member is a running primary or a streaming standby. */
export function isMemberServing(member: MemberJson): boolean {
  return member.state === "streaming" || member.state === "running" && isPrimary(member);
}

const PROGRESS_STEP_PERCENT = 10;

/** Prints a member's states until it meets a condition. */
function followMember(
  session: CtlSession,
  node: number,
  isDone: (member: MemberJson) => boolean,
): Promise<MemberJson> {
  return followWork(session, {
    name: session.nameOf(node),
    hint: "pgraft ctl status shows how far it is",
    look: async () => {
      const member = await fetchDataMember(session, node);
      return {
        text: `${session.nameOf(node)}: ${formatMemberState(member, PROGRESS_STEP_PERCENT)}`,
        result: isDone(member) ? member : null,
      };
    },
  });
}

function isPrimary(member: MemberJson): boolean {
  return member.role === "primary";
}

type TaskKind = keyof typeof DONE_MESSAGES;

/** The body of a task's request. */
type TaskBody = Partial<Record<"in_place" | "allow_downtime" | "discard", boolean>>;

/** Requests a task, and waits until the node has finished it and is back in service. */
async function runTask(session: CtlSession, node: number, kind: TaskKind, body: TaskBody): Promise<void> {
  const answer = await session.client.call(`POST /v1/nodes/:id/${kind}`, { id: node, body }, "pgraft ctl status");
  const { order } = answer;
  const member = await followMember(
    session,
    node,
    (now) =>
      whyFailed(session, now, order) !== null ||
      now.order?.number === order && now.order.state === "done" && isMemberServing(now),
  );
  const why = whyFailed(session, member, order);
  if (why !== null) throw commandFailure(why);
  if (kind === "restart") refuseFormerSettings(session, member);
}

function refuseFormerSettings(session: CtlSession, member: MemberJson): void {
  const fault = member.config?.fault ?? null;
  if (fault === null) return;
  throw commandFailure(
    escapeLine(`${session.nameOf(member.id)} runs with its former settings: ${fault}`),
    "pgraft ctl config history and rollback lead back to settings that work",
  );
}

function whyFailed(session: CtlSession, { id, order }: MemberJson, number: number): string | null {
  if (!order || order.number < number) return null;
  if (order.number > number) return `${session.nameOf(id)} was asked for something else meanwhile`;
  return order.state === "refused" ? `${session.nameOf(id)} refuses: ${formatCell(order.why)}` : null;
}

function standbysFirst(members: readonly MemberJson[]): number[] {
  return members.toSorted((a, b) => Number(isPrimary(a)) - Number(isPrimary(b))).map(({ id }) => id);
}

/** Runs a task on one node after the other, and prints the result. */
export async function runTaskOnNodes(
  session: CtlSession,
  nodes: readonly number[],
  kind: TaskKind,
  body: TaskBody = {},
): Outcome {
  for (const node of nodes) await runTask(session, node, kind, body);
  const lines = nodes.map((node) => `${session.nameOf(node)} ${DONE_MESSAGES[kind]}`);
  await session.printSuccess({ nodes }, lines);
}

const DONE_MESSAGES = {
  restart: "is restarted",
  reload: "has read its configuration again",
  reinit: "has a new copy of the data",
  password: "has another password for replication",
};

async function selectNodes(session: CtlSession, node: number | null, all: boolean): Promise<number[]> {
  if (node !== null && !all) return [node];
  if (node === null && all) return standbysFirst(await readMembers(session));
  throw usageFailure("Give one of NODE and --all");
}

async function setMaintenance(
  session: CtlSession,
  { yes, dryRun }: ConfirmFlags,
  node: number,
  maintenance: boolean,
): Outcome {
  const { role } = await fetchDataMember(session, node);
  const switches = maintenance && role === "primary";
  if (dryRun && switches) await session.checkAction({ kind: "switchover" });
  const lines = [
    `${session.nameOf(node)} gets ${maintenance ? "no new clients" : "clients again"}.`,
    ...switches ? [SWITCHES_OVER] : [],
  ];
  if (!await session.mayProceed({ yes: yes || !switches, dryRun }, lines)) return;
  const answer = await session.client.call("PUT /v1/nodes/:id/maintenance", { id: node, body: { maintenance } });
  if (!maintenance) await followMember(session, node, isMemberServing);
  await session.printSuccess(answer, `${session.nameOf(node)} ${maintenance ? "is in maintenance" : "serves again"}`);
}

export const MEMBER_TASK_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl config reload",
    summary: "Reload PostgreSQL's configuration on a node, or on all",
    examples: { "pgraft ctl config reload --all": "Reload every node" },
    options: {
      all: flagOption("Every node with PostgreSQL; the default without NODE"),
      yes: flagOption("Has no effect: reload does not ask"),
      timeout: waitTimeoutOption(1),
    },
    args: { node: OPTIONAL_NODE_ARGUMENT },
    run: async ({ options: { all }, args: { node } }, session) => {
      const nodes = await selectNodes(session, node, all || node === null);
      return await runTaskOnNodes(session, nodes, "reload");
    },
  }),
  ctlCommand({
    path: "ctl replication password",
    aliases: ["ctl password"],
    summary: "Give a node another password for replication",
    about: [
      "The node generates the password and does not reveal it. Replication connections with the old password " +
      "are closed, and the node reconnects at once. No write is lost; commits may wait briefly.",
    ],
    examples: { "pgraft ctl replication password --all": "Every node, one after the other" },
    options: { all: flagOption("Every node with PostgreSQL") },
    args: { node: OPTIONAL_NODE_ARGUMENT },
    run: async ({ options: { all }, args: { node } }, session) => {
      const nodes = await selectNodes(session, node, all);
      return await runTaskOnNodes(session, nodes, "password");
    },
  }),
  ctlCommand({
    path: "ctl nodes reinit",
    aliases: ["ctl replica rebuild"],
    summary: "Replace a standby's data with a new clone",
    about: [
      "The standby keeps its old data until the new copy streams. If commits depend on this standby, it first " +
      "waits until other standbys confirm them. It is refused if too few others stream.",
      "--discard is for a disk without room for a second copy. It needs an open primary that has all WAL of the old one.",
    ],
    examples: {
      "pgraft ctl nodes reinit 3 --yes": "Clone node 3 again",
      "pgraft ctl nodes reinit 3 --discard": "Rebuild node 3, whose disk is full",
    },
    options: {
      discard: flagOption("Delete the old data before the clone"),
      allowDowntime: ALLOW_DOWNTIME_OPTION,
      ...CONFIRM_OPTIONS,
      wait: ALWAYS_WAIT_OPTION,
      timeout: waitTimeoutOption(360),
    },
    args: { node: NODE_ARGUMENT },
    run: async ({ options, args: { node } }, session) => {
      const { discard, allowDowntime } = options;
      const body = { ...discard && { discard }, ...allowDowntime && { allow_downtime: true } };
      if (options.dryRun) await session.checkAction({ kind: "task", node, task: "reinit", ...body });
      const deleted = discard ? "deleted, and then " : "";
      const lines = [`The data of ${session.nameOf(node)} is ${deleted}replaced by a copy of the primary's.`];
      if (!await session.mayProceed(options, lines)) return;
      return await runTaskOnNodes(session, [node], "reinit", body);
    },
  }),
];

export const MAINTENANCE_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl nodes maintenance",
    aliases: ["ctl maintenance"],
    summary: "Turn a node's maintenance mode on or off",
    about: [
      "A node in maintenance gets no clients from the routers and is never promoted. It still streams and " +
      "confirms commits. A primary switches over first.",
    ],
    examples: {
      "pgraft ctl nodes maintenance 2 on": "Before work on node 2",
      "pgraft ctl nodes maintenance 2 off": "After the work",
    },
    options: OPTIONS,
    args: { node: NODE_ARGUMENT, state: requiredArgument(choiceType("STATE", ["on", "off"]), "on or off") },
    run: ({ options, args: { node, state } }, session) => setMaintenance(session, options, node, state === "on"),
  }),
  ctlCommand({
    path: "ctl nodes maintenance-on",
    instead: "ctl nodes maintenance NODE on",
    aliases: ["ctl enable-maintenance"],
    summary: "The same as pgraft ctl nodes maintenance NODE on",
    examples: { "pgraft ctl nodes maintenance-on 2": "Before work on node 2" },
    options: OPTIONS,
    args: { node: NODE_ARGUMENT },
    run: ({ options, args }, session) => setMaintenance(session, options, args.node, true),
  }),
  ctlCommand({
    path: "ctl nodes stop",
    aliases: ["ctl stop", "ctl cluster stop"],
    summary: "Stop PostgreSQL on a node, and keep it stopped",
    about: [
      "pgraft keeps running there and still votes. The node is in maintenance until pgraft ctl nodes start, also after a reboot. " +
      "Meanwhile it counts as lost: of three nodes, the others can't fail over until you start it. " +
      "It is refused unless all other members serve, and writes go on without this one. To stop pgraft itself, use your service manager or pgraft stop.",
    ],
    examples: { "pgraft ctl nodes stop 2": "Before work on node 2's data disk" },
    options: OPTIONS,
    args: { node: NODE_ARGUMENT },
    run: async ({ options, args: { node } }, session) => {
      await session.checkAction({ kind: "stop", node });
      const { role } = await fetchDataMember(session, node);
      const lines = [
        `PostgreSQL stops on ${session.nameOf(node)}, so the cluster survives one failure less.`,
        ...role === "primary" ? [SWITCHES_OVER] : [],
      ];
      if (!await session.mayProceed(options, lines)) return;
      const answer = await session.client.call("POST /v1/nodes/:id/stop", { id: node }, "pgraft ctl status");
      // A member whose agent is silent is listed as stopped too, so wait for the agent's own word.
      await followMember(session, node, (member) => member.trouble_code === "kept_stopped");
      await session.printSuccess(
        answer,
        `PostgreSQL is stopped on ${session.nameOf(node)} until pgraft ctl nodes start ${session.argumentFor(node)}`,
      );
    },
  }),
  ctlCommand({
    path: "ctl nodes start",
    aliases: ["ctl start", "ctl cluster start", "ctl nodes maintenance-off", "ctl disable-maintenance"],
    summary: "End a node's maintenance, and start its PostgreSQL if it was stopped",
    examples: { "pgraft ctl nodes start 2": "After pgraft ctl nodes stop 2" },
    options: OPTIONS,
    args: { node: NODE_ARGUMENT },
    run: ({ options, args }, session) => setMaintenance(session, options, args.node, false),
  }),
];
