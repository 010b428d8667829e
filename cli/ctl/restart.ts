import { RESTART_CHECK_RESPONSE } from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import {
  flagOption,
  optionalArgument,
  type OptionValues,
  valueOption,
} from "../options.ts";
import { moveRiskLines } from "./change_primary.ts";
import { checkAction, mayProceed } from "./confirmation.ts";
import { ROLE_TYPE } from "./lookups.ts";
import { fetchDataMember, runTaskOnNodes } from "./member_tasks.ts";
import { NODE_TYPE } from "./node_names.ts";
import { waitTimeoutOption } from "./progress.ts";
import { SCHEDULE_OPTIONS, startTimeLines, submitJob } from "./schedule.ts";
import {
  ctlCommand,
  type CtlSession,
  printNote,
  printSuccess,
} from "./session.ts";

const OPTIONS = {
  all: flagOption({
    help: "Every node with PostgreSQL; the default without NODE",
  }),
  pending: flagOption({
    help: "Only nodes with a parameter that waits for a restart",
  }),
  role: valueOption(ROLE_TYPE, {
    short: "r",
    help: `Only nodes with this role: ${ROLE_TYPE.allowed}`,
  }),
  any: flagOption({
    help: "Only one of the chosen nodes, a standby if possible",
  }),
  check: flagOption({
    help: "Only check whether NODE (by default any node) may be restarted now",
  }),
  inPlace: flagOption({
    help:
      "Restart a primary without a switchover; writes wait until a primary is open",
  }),
  ...SCHEDULE_OPTIONS,
  timeout: waitTimeoutOption(30),
};
type RestartOptions = OptionValues<typeof OPTIONS>;

/** Checks whether a node can be restarted now. If not, the call throws with the reason. */
async function checkRestart(
  session: CtlSession,
  node: number | null,
): Promise<number> {
  const answer = await session.client.get(
    RESTART_CHECK_RESPONSE,
    `/v1/restart${node === null ? "" : `?node=${node}`}`,
  );
  const name = node === null ? "A node" : `Node ${node}`;
  await printSuccess(session, answer, `${name} may be restarted`);
  return EXIT.ok;
}

function primaryLine({ inPlace }: RestartOptions): string {
  return inPlace
    ? "Writes wait while the primary restarts. It keeps its unlogged relations."
    : "The primary switches over before its restart.";
}

/** Needs no job, so it also works while other members are down. */
async function restartOne(
  session: CtlSession,
  options: RestartOptions,
  node: number,
): Promise<number> {
  const { inPlace, dryRun } = options;
  const isPrimary = (await fetchDataMember(session, node)).role === "primary";
  if (dryRun && isPrimary && !inPlace) {
    await checkAction(session, { kind: "switchover" });
  }
  const lines = [
    `PostgreSQL restarts on node ${node}, and sessions that can't move end.`,
    ...isPrimary ? [primaryLine(options)] : [],
    ...isPrimary && !inPlace ? await moveRiskLines(session, options) : [],
  ];
  if (!await mayProceed(session, options, lines)) return EXIT.ok;
  return await runTaskOnNodes(session, [node], { kind: "restart", inPlace });
}

async function restartByJob(
  session: CtlSession,
  options: RestartOptions,
  node: number | null,
): Promise<number> {
  const { role, pending, any } = options;
  const atMs = options.at?.(session.io.now()) ?? null;
  const job = {
    kind: "restart",
    nodes: node === null ? null : [node],
    role: role === "any" ? null : role,
    pending,
    in_place: options.inPlace,
    at_ms: atMs,
  };
  const nodes = (await checkAction(session, job)).slice(0, any ? 1 : undefined);
  const lines = [
    `PostgreSQL restarts on one node at a time, and sessions that can't move end.`,
    `As the cluster is now: ${
      nodes.map((id) => `node ${id}`).join(", ") || "no node"
    }.`,
    ...role === "standby" ? [] : [primaryLine(options)],
    ...role === "standby" || options.inPlace
      ? []
      : await moveRiskLines(session, options),
    ...startTimeLines(atMs),
  ];
  if (!await mayProceed(session, options, lines)) return EXIT.ok;
  if (options.yes && role !== "standby") {
    await printNote(session, primaryLine(options));
  }
  return await submitJob(session, any ? { ...job, nodes } : job, options.wait);
}

/** `pgraft ctl restart`. */
export const RESTART_COMMAND: CliCommand = ctlCommand({
  path: "ctl restart",
  aliases: ["ctl cluster restart", "ctl nodes restart"],
  summary:
    "Restart PostgreSQL on a node, or on all of them one after the other",
  about: [
    "A primary switches over first, so writes pause only briefly. Without NODE the nodes restart " +
    "one at a time, standbys first. A standby can lower a limit such as max_connections only after the " +
    "primary has, so --pending may restart it again. The cluster goes on with it if ctl ends.",
    "--check restarts nothing. It prints the reason and exits with 1 if another node is down, an operation is " +
    "in progress, or too few nodes would remain. Run it before each node of a manual restart or upgrade.",
  ],
  examples: [
    { line: "pgraft ctl restart 2", does: "Restart PostgreSQL on node 2" },
    {
      line: "pgraft ctl restart --pending --at 03:00",
      does: "Apply changed parameters that need a restart, tonight",
    },
    {
      line: "pgraft ctl restart --check 2",
      does: "Check whether node 2 may be restarted now",
    },
  ],

  options: OPTIONS,
  args: { node: optionalArgument(NODE_TYPE, "The node's ID or name") },
  run: ({ options, args: { node } }, session) => {
    const { all, pending, role, any, at, inPlace, check } = options;
    const needsJob = all || pending || any || role !== null || at !== null;
    if (check && (needsJob || inPlace)) {
      throw new CommandFailure("--check goes with NODE alone", EXIT.usage);
    }
    if (check) return checkRestart(session, node);
    if (all && (node !== null || any || pending)) {
      throw new CommandFailure(
        "--all goes with none of NODE, --any and --pending",
        EXIT.usage,
      );
    }
    return node === null || needsJob
      ? restartByJob(session, options, node)
      : restartOne(session, options, node);
  },
});
