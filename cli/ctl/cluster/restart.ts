/**
 * `ctl restart`. An immediate restart of one node is a task for that node. A rolling or scheduled restart is a job,
 * which the leader runs to its end even if `ctl` exits.
 *
 * @module
 */
import type { BodyFor } from "../../../server/api/mod.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { usageFailure } from "../../framework/failure.ts";
import { flagOption, valueOption, type Values } from "../../framework/options.ts";
import { ctlCommand } from "../command.ts";
import { fetchDatabaseNode, ROLE_TYPE } from "../members.ts";
import { OPTIONAL_NODE_ARGUMENT } from "../node_names.ts";
import { ALLOW_DOWNTIME_OPTION, waitTimeoutOption } from "../options.ts";
import type { CtlSession } from "../session.ts";
import { submitJob } from "./jobs.ts";
import { runTaskOnNodes, type TaskBody } from "./member_tasks.ts";
import { moveRiskLines } from "./session_impact.ts";
import { SCHEDULE_OPTIONS, startTimeLines } from "./start_time.ts";

const OPTIONS = {
  all: flagOption("Restart all database nodes; the default without NODE"),
  pending: flagOption("Restart only nodes with parameter changes pending a restart"),
  role: valueOption(ROLE_TYPE, `Restart only nodes with this role: ${ROLE_TYPE.allowed}`, { short: "r" }),
  check: flagOption("Only check whether NODE (by default any node) can be restarted now"),
  inPlace: flagOption("Restart the primary without a switchover; writes wait during the restart"),
  allowDowntime: ALLOW_DOWNTIME_OPTION,
  ...SCHEDULE_OPTIONS,
  timeout: waitTimeoutOption(30),
};
type RestartOptions = Values<typeof OPTIONS>;

/** Checks whether a node can be restarted now. If not, the call throws with the reason. */
async function checkRestart(session: CtlSession, node: number | null): Outcome {
  const response = await session.client.call("GET /v1/restart", { node });
  const name = node === null ? "A node" : session.nameOf(node);
  await session.printSuccess(response, `${name} can be restarted`);
}

function primaryLine({ inPlace }: RestartOptions): string {
  return inPlace
    ? "Writes will wait while the primary restarts. Unlogged relations are preserved."
    : "A switchover will run before the primary is restarted.";
}

/** Restarts one node now. This needs no job, so it also works while other members are down. */
async function restartOne(session: CtlSession, options: RestartOptions, node: number): Outcome {
  const { inPlace, allowDowntime, dryRun } = options;
  const body: TaskBody = {};
  if (inPlace) body.in_place = true;
  if (allowDowntime) body.allow_downtime = true;

  const isPrimary = (await fetchDatabaseNode(session, node)).role === "primary";
  if (dryRun) await session.checkAction({ kind: "task", node, task: "restart", ...body });

  const lines = [
    `PostgreSQL will restart on ${session.nameOf(node)}. ` +
    "Sessions that a router cannot reconnect will be terminated.",
  ];
  if (isPrimary) lines.push(primaryLine(options));
  if (isPrimary && !inPlace) lines.push(...await moveRiskLines(session, options));
  if (!await session.mayProceed(options, lines)) return;

  return await runTaskOnNodes(session, [node], "restart", body);
}

/** Submits a job that restarts the selected nodes one at a time. */
async function restartByJob(session: CtlSession, options: RestartOptions, node: number | null): Outcome {
  const { role, pending } = options;
  const atMs = options.at?.(session.io.now()) ?? null;
  const job: BodyFor<"POST /v1/schedule"> = {
    kind: "restart",
    nodes: node === null ? null : [node],
    role: role === "any" ? null : role,
    pending,
    in_place: options.inPlace,
    at_ms: atMs,
  };
  const nodes = await session.checkAction(job);

  const lines = [
    `PostgreSQL will restart on one node at a time. Sessions that a router cannot reconnect will be terminated.`,
    `Nodes currently selected: ${session.nameNodes(nodes) || "none"}.`,
  ];
  const mayRestartPrimary = role !== "standby";
  if (mayRestartPrimary) lines.push(primaryLine(options));
  if (mayRestartPrimary && !options.inPlace) lines.push(...await moveRiskLines(session, options));
  lines.push(...startTimeLines(atMs));
  if (!await session.mayProceed(options, lines)) return;

  // With --yes there was no prompt to say what happens to the primary.
  if (options.yes && mayRestartPrimary) await session.note(primaryLine(options));
  return await submitJob(session, job, options);
}

/** Rejects contradictory options, and chooses between a check, an immediate restart of one node, and a job. */
function runRestart(session: CtlSession, options: RestartOptions, node: number | null): Outcome {
  const { all, pending, role, at, inPlace, check, allowDowntime } = options;
  // Only a job can select nodes by their state, or start later.
  const hasJobOption = all || pending || role !== null || at !== null;
  const isOneNodeNow = node !== null && !hasJobOption;
  const narrowsSelection = node !== null || pending;

  if (check && (hasJobOption || inPlace)) {
    throw usageFailure("--check cannot be combined with --all, --pending, --role, --at or --in-place");
  }
  if (allowDowntime && !isOneNodeNow) {
    throw usageFailure("--allow-downtime requires NODE, and cannot be combined with --all, --pending, --role or --at");
  }
  if (all && narrowsSelection) throw usageFailure("--all cannot be combined with NODE or --pending");

  if (check) return checkRestart(session, node);
  if (isOneNodeNow) return restartOne(session, options, node);
  return restartByJob(session, options, node);
}

export const RESTART_COMMAND: CliCommand = ctlCommand({
  path: "ctl restart",
  aliases: ["ctl cluster restart", "ctl node restart"],
  summary: "Restart PostgreSQL on one or all nodes, now or at a set time",
  about: [
    "A switchover runs before the primary is restarted, so writes pause only briefly. Without NODE, this is a " +
    "rolling restart, standbys first. A standby can lower a limit such as max_connections only after the " +
    "primary has, so --pending may restart a standby twice. The restart continues if this command is " +
    "interrupted.",
    "--check restarts nothing. It prints the reason and exits with code 1 if another node is down, an operation is " +
    "in progress, or too few nodes would remain. Run it before each node of a manual restart or upgrade.",
  ],
  examples: {
    "pgraft ctl restart 2": "Restart PostgreSQL on node 2",
    "pgraft ctl restart --pending --at 03:00": "Apply parameter changes that require a restart at 03:00",
    "pgraft ctl restart --check 2": "Check whether node 2 can be restarted now",
  },
  options: OPTIONS,
  args: { node: OPTIONAL_NODE_ARGUMENT },
  run: ({ options, args }, session) => runRestart(session, options, args.node),
});
