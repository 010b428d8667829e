import { pollUntil, systemClock } from "../../base/mod.ts";
import type { ClusterJson, MemberJson } from "../../server/ha/schemas.ts";
import type { StatusJson } from "../../server/platform/http/schemas.ts";
import { type CliCommand, type OptionSpec, optionWithDefault, secondsType } from "../command.ts";
import { CommandFailure, compact, escapeLine, EXIT, progressStep } from "../io.ts";
import { formatCell, type TableCell, tableLinesWithout, WIDE_OPTION } from "./output.ts";
import {
  findingLines,
  formatMemberNotes,
  hasPostgres,
  POSTGRES_COLUMNS,
  postgresCells,
  postgresLine,
  serviceLines,
  stateCell,
} from "./postgres.ts";
import { ctlCommand, type CtlSession } from "./session.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "./watch.ts";

const POLL_MS = 200;
const DAY_MS = 86_400_000;

export function formatElapsed(ms: number | null): string {
  if (ms === null) return "-";
  return ms < 1000 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`;
}

function memberRow(member: MemberJson, cells: readonly TableCell[]): TableCell[] {
  const { raft } = member;
  return [
    formatCell(member.id),
    member.name,
    member.kind,
    member.role,
    raft === "leader" ? { text: raft, style: "bold" } : raft,
    stateCell(member),
    ...cells,
    formatElapsed(member.last_contact_ms),
  ];
}

/** Formats the member table. The PostgreSQL columns are omitted if no member has PostgreSQL. */
function memberLines(cluster: ClusterJson, { paint }: CtlSession, isWide: boolean): string[] {
  const { members } = cluster;
  const isShown = members.some(hasPostgres);
  const columns = ["ID", "NAME", "KIND", "ROLE", "RAFT", "STATE", ...(isShown ? POSTGRES_COLUMNS : []), "LAST CONTACT"];
  const rows = members.map((one) => memberRow(one, isShown ? postgresCells(cluster, one) : []));
  return tableLinesWithout(isWide || !isShown ? [] : ["KIND", "LAST CONTACT"], columns, rows, paint);
}

function hasLeader(cluster: ClusterJson): boolean {
  return cluster.leader_id !== 0;
}

function describeLeader(cluster: ClusterJson): string {
  if (!hasLeader(cluster)) return "no leader";
  const id = cluster.leader_id;
  const leader = cluster.members.find((one) => one.id === id);
  return `leader ${formatCell(leader?.name)} (${id})`;
}

function clusterLine(cluster: ClusterJson, { paint }: CtlSession): string {
  const isGood = cluster.has_quorum && hasLeader(cluster);
  const words = [
    describeLeader(cluster),
    `term ${cluster.term}`,
    cluster.has_quorum ? "quorum" : "no quorum",
    ...(cluster.paused ? ["paused"] : []),
  ];
  const text = escapeLine(words.join(", "));
  const name = escapeLine(cluster.name);
  return `Cluster ${name}: ${paint(isGood ? "green" : "red", text)}`;
}

function postgresLines(cluster: ClusterJson, { paint }: CtlSession): string[] {
  const line = postgresLine(cluster);
  return line === null ? [] : [`PostgreSQL: ${paint(line.style, escapeLine(line.text))}`];
}

/** Problems are printed below the table, which has no room for sentences. */
function problemSection(cluster: ClusterJson, { paint }: CtlSession): string[] {
  const notes = cluster.members.filter(formatMemberNotes).map((one) =>
    `${one.name} (${one.id}): ${formatMemberNotes(one)}`
  );
  const lines = [...notes, ...findingLines(cluster.findings)];
  return lines.length === 0 ? [] : ["", ...lines.map((line) => paint("yellow", escapeLine(line)))];
}

function nodeLine(node: StatusJson): string {
  const { raft } = node;
  const waiting = node.waiting_for ?? "";
  const serverLog = node.server_log ?? "";
  const words = compact([
    node.state,
    formatCell(raft?.role),
    `applied ${formatCell(raft?.applied_index)} of ${formatCell(raft?.commit_index)}`,
    `up ${formatElapsed(node.uptime_ms)}`,
    `version ${node.version}`,
    node.disk_full && "disk full",
    serverLog !== "" && `PostgreSQL's log ${serverLog}`,
    waiting !== "" && `waiting for ${waiting}`,
  ]);
  const name = `${node.name} (${node.id})`;
  return escapeLine(`This node ${name}: ${words.join(", ")}`);
}

/** The output of `pgraft ctl status`. */
export async function fetchClusterStatus(session: CtlSession, isWide = false): Promise<WatchOutput> {
  const { client } = session;
  const cluster = await client.cluster();
  const node = await client.call("GET /v1/status");
  const isGood = cluster.has_quorum && hasLeader(cluster);
  const lines = [
    ...serviceLines(cluster, session.paint),
    clusterLine(cluster, session),
    ...postgresLines(cluster, session),
    ...cluster.backup ? [`Backups: ${escapeLine(cluster.backup.text)}`] : [],
    nodeLine(node),
    "",
    ...memberLines(cluster, session, isWide),
    ...problemSection(cluster, session),
  ];
  return { body: { cluster, node }, text: lines, exitCode: isGood ? EXIT.ok : EXIT.noLeader };
}

export const STATUS_COMMAND: CliCommand = ctlCommand({
  path: "ctl status",
  aliases: ["ctl show status", "ctl show cluster", "ctl cluster status", "ctl cluster info"],
  summary: "Show the cluster and the contacted node",
  about: [
    "SYNC shows whether a standby is synchronous. Exits 3 while the cluster has no leader or no " +
    "quorum, whether or not there is a primary. With --json: the answers of " +
    "/v1/cluster and /v1/status as cluster and node.",
  ],
  examples: {
    "pgraft ctl status": "Ask the node on this machine",
    "pgraft ctl --api 10.0.0.1:8008,10.0.0.2:8008 status": "Ask the first of two nodes that answers",
    "pgraft ctl status --watch": "Refresh until Ctrl-C",
  },
  options: { watch: WATCH_OPTION, wide: WIDE_OPTION },
  run: ({ options }, session) => printOrWatch(session, options.watch, () => fetchClusterStatus(session, options.wide)),
});

/** `--timeout` of a command that waits for long work. */
export function waitTimeoutOption(minutes: number): OptionSpec<number> {
  return optionWithDefault(secondsType("TIME", 1, DAY_MS), `${minutes}min`, "How long to wait for the end", {
    short: "t",
  });
}

/** A long-running operation of the cluster that ctl watches. */
interface ClusterWork<T> {
  /** Such as `Job 7`. */
  readonly name: string;
  /** How to see it later. */
  readonly hint: string;
  /** Returns a description of the current state, and the result once there is one. */
  readonly look: () => Promise<{ readonly text: string; readonly result: T | null }>;
}

/**
 * Waits for work in the cluster. Prints each change of its state, and at the end how long it took.
 *
 * @throws {CommandFailure} If ctl stops watching first. The message says that the work continues.
 */
export async function followWork<T>(session: CtlSession, { name, hint, look }: ClusterWork<T>): Promise<T> {
  const { signal, timeoutMs } = session;
  const clock = systemClock();
  const startedMs = clock.nowMs();
  let printed = "";
  const found = await pollUntil(async () => {
    const { text, result } = await look();
    // Print one line per 10 % of a clone or a backup.
    const step = progressStep(text);
    if (step !== printed && text !== "") await session.note(text);
    printed = step;
    return result;
  }, { clock, timeoutMs, everyMs: POLL_MS, signal }).catch((error) => {
    if (signal.aborted) return null;
    if (!(error instanceof CommandFailure)) throw error;
    throw new CommandFailure(`${name} may go on, but can't be watched: ${error.message}`, EXIT.unknown, [hint]);
  });
  if (found === null) {
    throw signal.aborted
      ? new CommandFailure(`Interrupted. ${name} goes on`, EXIT.interrupted, [hint])
      : new CommandFailure(`${name} has not finished in time; it goes on`, EXIT.unknown, [hint]);
  }
  await session.note(`Waited ${formatElapsed(clock.nowMs() - startedMs)}`);
  return found;
}
