import { messageOf } from "../../../base/mod.ts";
import type { BodyFor } from "../../../server/api/mod.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure, EXIT, usageFailure } from "../../framework/failure.ts";
import { flagOption, valueOption, type Values } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { versionText } from "../../framework/version.ts";
import { ApiFailure } from "../client.ts";
import { ROLE_TYPE } from "../lookups.ts";
import { formatCell, tableLines } from "../output.ts";
import { ctlCommand, type CtlSession, OPTIONAL_NODE_ARGUMENT } from "../session.ts";
import { waitTimeoutOption } from "../status.ts";
import { moveRiskLines } from "./change_primary.ts";
import { ALLOW_DOWNTIME_OPTION, fetchDataMember, runTaskOnNodes } from "./member_tasks.ts";
import { SCHEDULE_OPTIONS, startTimeLines, submitJob } from "./schedule.ts";

const COLUMNS = ["ID", "NAME", "ROLE", "PGRAFT", "MAX LEVEL", "POSTGRESQL"];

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
  const answer = await session.client.call("GET /v1/restart", { node });
  const name = node === null ? "A node" : session.nameOf(node);
  await session.printSuccess(answer, `${name} may be restarted`);
}

function primaryLine({ inPlace }: RestartOptions): string {
  return inPlace
    ? "Writes wait while the primary restarts. It keeps its unlogged relations."
    : "The primary switches over before its restart.";
}

/** Needs no job, so it also works while other members are down. */
async function restartOne(session: CtlSession, options: RestartOptions, node: number): Outcome {
  const { inPlace, allowDowntime, dryRun } = options;
  const body = { ...inPlace && { in_place: true }, ...allowDowntime && { allow_downtime: true } };
  const isPrimary = (await fetchDataMember(session, node)).role === "primary";
  if (dryRun) await session.checkAction({ kind: "task", node, task: "restart", ...body });
  const lines = [
    `PostgreSQL restarts on ${session.nameOf(node)}, and sessions that can't move end.`,
    ...isPrimary ? [primaryLine(options)] : [],
    ...isPrimary && !inPlace ? await moveRiskLines(session, options) : [],
  ];
  if (!await session.mayProceed(options, lines)) return;
  return await runTaskOnNodes(session, [node], "restart", body);
}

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
    ...role === "standby" ? [] : [primaryLine(options)],
    ...role === "standby" || options.inPlace ? [] : await moveRiskLines(session, options),
    ...startTimeLines(atMs),
  ];
  if (!await session.mayProceed(options, lines)) return;
  if (options.yes && role !== "standby") await session.note(primaryLine(options));
  return await submitJob(session, job, options.wait);
}

export const RESTART_COMMAND: CliCommand = ctlCommand({
  path: "ctl restart",
  heading: "Operate",
  aliases: ["ctl cluster restart", "ctl nodes restart"],
  summary: "Restart PostgreSQL on one node, or on each in turn",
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
  run: ({ options, args: { node } }, session) => {
    const { all, pending, role, at, inPlace, check } = options;
    const needsJob = all || pending || role !== null || at !== null;
    if (check && (needsJob || inPlace)) throw usageFailure("--check goes with NODE alone");
    if (options.allowDowntime && (node === null || needsJob)) {
      throw usageFailure("--allow-downtime goes with NODE alone");
    }
    if (check) return checkRestart(session, node);
    if (all && (node !== null || pending)) {
      throw usageFailure("--all cannot be combined with NODE or --pending");
    }
    return node === null || needsJob ? restartByJob(session, options, node) : restartOne(session, options, node);
  },
});

interface NodeVersions {
  readonly id: number;
  readonly name: string;
  readonly role: string;
  readonly pgraft: string;
  readonly max_level: number | null;
  readonly postgresql: string | null;
}

async function readVersions({ client }: CtlSession): Promise<NodeVersions[]> {
  const { members } = await client.cluster();
  const { nodes } = await client.call("GET /v1/nodes");
  return members.map(({ id, name, kind, role, postgresql_version }) => {
    const node = nodes.find((one) => one.id === id);
    return {
      id,
      name,
      role: kind === "witness" ? kind : role,
      pgraft: node?.version ?? "",
      max_level: node?.max_level ?? null,
      postgresql: postgresql_version ?? null,
    };
  });
}

function versionLines(nodes: readonly NodeVersions[], { paint }: CtlSession): string[] {
  const rows = nodes.map(({ id, name, role, pgraft, max_level, postgresql }) =>
    [id, name, role, pgraft, max_level, postgresql].map(formatCell)
  );
  return tableLines(COLUMNS, rows, paint);
}

/** A pre-release such as `1.0.0-rc.1` is older than its release. */
function isOlder(version: string | null, other: string | null): boolean {
  if (version === null || other === null) return false;
  if (version.startsWith(`${other}-`)) return true;
  return !other.startsWith(`${version}-`) && version.localeCompare(other, "en", { numeric: true }) < 0;
}

/** A new pgraft leaves PostgreSQL running, so PostgreSQL's version counts only once all have the same pgraft. */
function findBehind(nodes: readonly NodeVersions[]): NodeVersions[] {
  const behind = nodes.filter((node) =>
    nodes.some((other) => isOlder(node.pgraft, other.pgraft) || (node.max_level ?? 0) < (other.max_level ?? 0))
  );
  if (behind.length > 0) return behind;
  return nodes.filter((node) => nodes.some((other) => isOlder(node.postgresql, other.postgresql)));
}

/** It asks about any node. The next one may be down because its new version does not start, and still look old. */
async function whyWait({ client }: CtlSession): Promise<string | null> {
  try {
    await client.call("GET /v1/restart", { node: null });
    return null;
  } catch (error) {
    if (error instanceof ApiFailure && error.problem.status === 409) return error.problem.detail;
    throw error;
  }
}

export async function checkUpgrade(session: CtlSession): Outcome {
  const why = await whyWait(session);
  const nodes = await readVersions(session);
  const ordered = nodes.toSorted((a, b) => Number(a.role === "primary") - Number(b.role === "primary"));
  const behind = findBehind(ordered).map(({ id }) => id);
  const next = behind[0] ?? ordered[0]?.id;
  if (next === undefined) throw commandFailure("The cluster has no members yet");
  const { level } = await session.client.call("GET /v1/nodes");
  const canRise = nodes.every(({ max_level }) => (max_level ?? 0) > level);
  const lines = [
    ...versionLines(nodes, session),
    "",
    `The cluster is at feature level ${level}`,
    ...canRise ? ["When you trust this version, run pgraft ctl upgrade level"] : [],
    behind.length === 0
      ? `All nodes run the same versions. An upgrade begins with ${session.nameOf(next)}`
      : `Still to upgrade: ${behind.join(", ")}. ${session.nameOf(next)} is next`,
    why === null ? "The cluster may go on" : `Wait: ${escapeLine(why)}`,
  ];
  const body = { nodes, level, behind, next, allowed: why === null, why };
  await session.printSuccess(body, lines);
  return why === null ? EXIT.ok : EXIT.failure;
}

export const CTL_VERSION_COMMAND: CliCommand = ctlCommand({
  path: "ctl version",
  heading: "Look closer",
  summary: "Print the versions of this program and, if a node answers, of all members",
  examples: { "pgraft ctl version": "See which pgraft and PostgreSQL run where" },
  run: async (_call, session) => {
    const nodes = await readVersions(session).catch(async (error) => {
      if (session.signal.aborted) throw error;
      await session.note(`The members' versions are not known: ${messageOf(error)}`);
      return null;
    });
    const program = versionText().trim();
    await session.print({ program, nodes }, [program, ...nodes ? ["", ...versionLines(nodes, session)] : []]);
  },
});
