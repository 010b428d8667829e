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
  all: flagOption("Every node with PostgreSQL; the default without NODE"),
  pending: flagOption("Only nodes with a parameter that waits for a restart"),
  role: valueOption(ROLE_TYPE, `Only nodes with this role: ${ROLE_TYPE.allowed}`, { short: "r" }),
  check: flagOption("Only check whether NODE (by default any node) may be restarted now"),
  inPlace: flagOption("Restart a primary without a switchover; writes wait until a primary is open"),
  allowDowntime: ALLOW_DOWNTIME_OPTION,
  ...SCHEDULE_OPTIONS,
  timeout: waitTimeoutOption(30),
};
type RestartOptions = Values<typeof OPTIONS>;

/** Checks whether a node can be restarted now. If not, the call throws with the reason. */
async function checkRestart(session: CtlSession, node: number | null): Outcome {
  const response = await session.client.call("GET /v1/restart", { node });
  const name = node === null ? "A node" : session.nameOf(node);
  await session.printSuccess(response, `${name} may be restarted`);
}

function primaryLine({ inPlace }: RestartOptions): string {
  return inPlace
    ? "Writes wait while the primary restarts. It keeps its unlogged relations."
    : "The primary switches over before its restart.";
}

/** Restarts one node now. This needs no job, so it also works while other members are down. */
async function restartOne(session: CtlSession, options: RestartOptions, node: number): Outcome {
  const { inPlace, allowDowntime, dryRun } = options;
  const body: TaskBody = {};
  if (inPlace) body.in_place = true;
  if (allowDowntime) body.allow_downtime = true;

  const isPrimary = (await fetchDatabaseNode(session, node)).role === "primary";
  if (dryRun) await session.checkAction({ kind: "task", node, task: "restart", ...body });

  const lines = [`PostgreSQL restarts on ${session.nameOf(node)}, and sessions that can't move end.`];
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
    `PostgreSQL restarts on one node at a time, and sessions that can't move end.`,
    `As the cluster is now: ${session.nameNodes(nodes) || "no node"}.`,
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

  if (check && (hasJobOption || inPlace)) throw usageFailure("--check goes with NODE alone");
  if (allowDowntime && !isOneNodeNow) throw usageFailure("--allow-downtime goes with NODE alone");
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
    "A primary switches over first, so writes pause only briefly. Without NODE the nodes restart " +
    "one at a time, standbys first. A standby can lower a limit such as max_connections only after the " +
    "primary has, so --pending may restart it again. The cluster goes on with it if ctl ends.",
    "--check restarts nothing. It prints the reason and exits with 1 if another node is down, an operation is " +
    "in progress, or too few nodes would remain. Run it before each node of a manual restart or upgrade.",
  ],
  examples: {
    "pgraft ctl restart 2": "Restart PostgreSQL on node 2",
    "pgraft ctl restart --pending --at 03:00": "Apply changed parameters that need a restart, tonight",
    "pgraft ctl restart --check 2": "Check whether node 2 may be restarted now",
  },
  options: OPTIONS,
  args: { node: OPTIONAL_NODE_ARGUMENT },
  run: ({ options, args }, session) => runRestart(session, options, args.node),
});
