/**
 * Tasks that a single node carries out: restart, reload, reinit and a new replication password.
 *
 * The API records a task as a numbered order. `ctl` then polls the member until it reports that order as done or
 * refused.
 *
 * @module
 */
import type { MemberJson } from "../../../server/status/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure, usageFailure } from "../../framework/failure.ts";
import { flagOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { ctlCommand } from "../command.ts";
import { followOperation } from "../follow.ts";
import { formatMemberState } from "../member_format.ts";
import { fetchDatabaseNode, fetchDatabaseNodes, isMemberServing, isPrimary } from "../members.ts";
import { NODE_ARGUMENT, OPTIONAL_NODE_ARGUMENT } from "../node_names.ts";
import { ALLOW_DOWNTIME_OPTION, ALWAYS_WAIT_OPTION, CONFIRM_OPTIONS, waitTimeoutOption } from "../options.ts";
import type { CtlSession } from "../session.ts";
import { formatCell } from "../table.ts";

const PROGRESS_STEP_PERCENT = 10;

const DONE_MESSAGES = {
  restart: "was restarted",
  reload: "reloaded its configuration",
  reinit: "was reinitialized",
  password: "has a new replication password",
};

type TaskKind = keyof typeof DONE_MESSAGES;

/** The body of a task's request. */
export type TaskBody = Partial<Record<"in_place" | "allow_downtime" | "discard", boolean>>;

/** Prints a member's states until it meets a condition. */
export function followMember(
  session: CtlSession,
  node: number,
  isDone: (member: MemberJson) => boolean,
): Promise<MemberJson> {
  return followOperation(session, {
    name: `The operation on ${session.nameOf(node)}`,
    hint: "Run pgraft ctl status to check the progress",
    poll: async () => {
      const member = await fetchDatabaseNode(session, node);
      const text = `${session.nameOf(node)}: ${formatMemberState(member, PROGRESS_STEP_PERCENT)}`;
      return isDone(member) ? { state: "done", text, result: member } : { state: "running", text };
    },
  });
}

/** Requests a task, and waits until the node has finished it and is back in service. */
async function runTask(session: CtlSession, node: number, kind: TaskKind, body: TaskBody): Promise<void> {
  const { task_number: number } = await session.client.call(
    `POST /v1/nodes/:id/${kind}`,
    { id: node, body },
    "pgraft ctl status",
  );
  const member = await followMember(session, node, (current) => taskState(current, number) !== "running");

  const name = session.nameOf(node);
  const state = taskState(member, number);
  if (state === "superseded") throw commandFailure(`The request to ${name} was superseded by a later request`);
  if (state === "refused") throw commandFailure(`${name} rejected the request: ${formatCell(member.task?.reason)}`);
  if (kind === "restart") requireSettingsApplied(session, member);
}

/** Throws if a restarted member has fallen back to its previous settings. */
function requireSettingsApplied(session: CtlSession, member: MemberJson): void {
  const fault = member.config?.error ?? null;
  if (fault === null) return;
  throw commandFailure(
    escapeLine(`${session.nameOf(member.id)} is running with its previous settings: ${fault}`),
    "Use pgraft ctl config history and pgraft ctl config rollback to restore a working configuration",
  );
}

/** Derives a task's state from its member, which reports only its latest order. */
function taskState(member: MemberJson, orderNumber: number): "running" | "done" | "refused" | "superseded" {
  const { task } = member;
  // The member has not reported on this order yet.
  if (!task || task.number < orderNumber) return "running";
  // A later order has replaced this one, whose result is no longer available.
  if (task.number > orderNumber) return "superseded";
  if (task.state === "refused") return "refused";
  // Also wait until the member is back in service, so that the caller can safely continue with the next node.
  return task.state === "done" && isMemberServing(member) ? "done" : "running";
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

/** Resolves NODE or `--all`, of which exactly one must be given, to IDs. The primary comes last. */
async function selectNodes(
  session: CtlSession,
  { node, all }: { node: number | null; all: boolean },
): Promise<number[]> {
  if (node !== null && !all) return [node];
  if (node === null && all) return standbysFirst(await fetchDatabaseNodes(session));
  throw usageFailure("Specify either NODE or --all");
}

export const MEMBER_TASK_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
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
  }),
  ctlCommand({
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
  }),
  ctlCommand({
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
  }),
];
