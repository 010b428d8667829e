/**
 * Runs a task that a single node carries out: a restart, a reload, a reinit or a new replication password. The commands
 * are in files of their own.
 *
 * The API gives each task a number. `ctl` then polls the member until it reports that task as done or refused.
 *
 * @module
 */
import type { MemberJson } from "../../../server/status/schemas.ts";
import type { Outcome } from "../../framework/command.ts";
import { commandFailure, usageFailure } from "../../framework/failure.ts";
import { escapeLine } from "../../framework/text.ts";
import { followOperation } from "../follow.ts";
import { formatMemberState } from "../member_format.ts";
import { fetchDatabaseNode, fetchDatabaseNodes, isMemberServing, isPrimary } from "../members.ts";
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

/** Derives a task's state from its member, which reports only its latest task. */
function taskState(member: MemberJson, taskNumber: number): "running" | "done" | "refused" | "superseded" {
  const { task } = member;
  // The member has not reported on this task yet.
  if (!task || task.number < taskNumber) return "running";
  // A later task has replaced this one, whose result is no longer available.
  if (task.number > taskNumber) return "superseded";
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
export async function selectNodes(
  session: CtlSession,
  { node, all }: { node: number | null; all: boolean },
): Promise<number[]> {
  if (node !== null && !all) return [node];
  if (node === null && all) return standbysFirst(await fetchDatabaseNodes(session));
  throw usageFailure("Specify either NODE or --all");
}
