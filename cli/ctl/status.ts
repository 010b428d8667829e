import { describeQuorum, formatHostPort, pollUntil, systemClock } from "../../base/mod.ts";
import { type ClusterJson, describeLayout, isMemberSilent, type MemberJson } from "../../server/ha/schemas.ts";
import type { StatusJson } from "../../server/platform/http/schemas.ts";
import type { CliCommand } from "../framework/command.ts";
import { CommandFailure, EXIT } from "../framework/failure.ts";
import { flagOption, type OptionSpec, optionWithDefault } from "../framework/options.ts";
import { compact, escapeLine } from "../framework/text.ts";
import { secondsType } from "../framework/value_types.ts";
import { formatCell, type TableCell, tableLinesWithout } from "./output.ts";
import { findingLines, formatMemberNotes, postgresCells, stateCell } from "./postgres.ts";
import { ctlCommand, type CtlSession } from "./session.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "./watch.ts";

const POLL_MS = 200;
const DAY_MS = 86_400_000;

export function formatElapsed(ms: number | null): string {
  if (ms === null) return "-";
  return ms < 1000 ? `${Math.round(ms)} ms` : `${(ms / 1000).toFixed(1)} s`;
}

const COLUMNS = [
  "ID",
  "NAME",
  "SITE",
  "ZONE",
  "ADDRESS",
  "ROLE",
  "STATE",
  "TIMELINE",
  "LAG",
  "SYNC",
  "RAFT",
  "LAST CONTACT",
];
const WIDE_COLUMNS = ["TIMELINE", "RAFT", "LAST CONTACT"];

function memberRow(cluster: ClusterJson, member: MemberJson): TableCell[] {
  const { host, port, kind, role } = member;
  return [
    formatCell(member.id),
    member.name,
    cluster.layout?.sites.find(({ members }) => members.includes(member.id))?.name ?? "-",
    member.zone ?? "-",
    host && port ? formatHostPort({ host, port }) : "-",
    kind === "witness" ? kind : role === "none" ? "-" : role,
    stateCell(member),
    ...postgresCells(cluster, member),
    isMemberSilent(member) ? "-" : member.raft,
    formatElapsed(member.last_contact_ms),
  ];
}

/** Says whether all is well and whether clients can write, then what to do. */
function verdictLines({ service, findings, has_quorum: hasQuorum }: ClusterJson, session: CtlSession): string[] {
  const { text, writable } = service ??
    { text: hasQuorum ? "The key-value store is writable" : "Not writable: no leader is known", writable: hasQuorum };
  const pressing = findings.filter(({ severity }) => severity !== "notice");
  const isWell = service?.code !== "unprotected" && pressing.length === 0;
  const isWork = pressing.length > 0 && pressing.every(({ is_work }) => is_work);
  const isUnknown = isWell && service?.code === "protection_unknown";
  const verdict = isWork
    ? "Work is under way. "
    : !writable || isUnknown
    ? ""
    : isWell
    ? "All is well. "
    : "Needs attention. ";
  return [
    session.paint(!writable ? "red" : isWell ? "green" : "yellow", escapeLine(verdict + text)),
    ...findingLines(findings, session),
  ];
}

function factLines(cluster: ClusterJson, node: StatusJson, isWide: boolean): string[] {
  const { primary, sync, backup, members } = cluster;
  const nameOf = (id: number): string => members.find((one) => one.id === id)?.name ?? "none";
  const troubles = compact([
    node.disk_full && "disk full",
    node.server_log && `PostgreSQL's log ${node.server_log}`,
    node.waiting_for && `waiting for ${node.waiting_for}`,
  ]).filter(Boolean);
  const quorum = sync ? `: commits wait for ${describeQuorum(sync.required, sync.standbys.map(nameOf))}` : "";
  return compact([
    `Cluster ${cluster.name}${quorum}`,
    ...describeLayout(cluster),
    backup && `Backups: ${backup.text}`,
    troubles.length > 0 && `This node, ${node.name}: ${troubles.join(", ")}`,
    ...members.filter(formatMemberNotes).map((one) => `${one.name}: ${formatMemberNotes(one)}`),
    isWide && primary && `PostgreSQL: epoch ${primary.epoch}, timeline ${primary.timeline}, mode ${sync?.mode}`,
    isWide && `Raft: leader ${nameOf(cluster.leader_id)}, term ${cluster.term}`,
    isWide &&
    `Asked ${node.name}: ${node.state}, ` +
      `applied ${formatCell(node.raft?.applied_index)} of ${formatCell(node.raft?.commit_index)}, ` +
      `up ${formatElapsed(node.uptime_ms)}, version ${node.version}`,
  ]).map(escapeLine);
}

/** The output of `pgraft ctl status`. */
export async function fetchClusterStatus(
  session: CtlSession,
  isWide = false,
): Promise<WatchOutput> {
  const { client, paint } = session;
  const cluster = await client.cluster();
  const node = await client.call("GET /v1/status");
  const rows = cluster.members.map((one) => memberRow(cluster, one));
  const hidden = compact([
    ...isWide ? [] : WIDE_COLUMNS,
    !cluster.layout?.sites[1] && "SITE",
    !cluster.members.some(({ zone }) => zone) && "ZONE",
  ]);
  const text = [
    ...verdictLines(cluster, session),
    "",
    ...tableLinesWithout(hidden, COLUMNS, rows, paint),
    "",
    ...factLines(cluster, node, isWide),
  ];
  return { body: { cluster, node }, text, exitCode: cluster.has_quorum ? EXIT.ok : EXIT.noLeader };
}

export const STATUS_COMMAND: CliCommand = ctlCommand({
  path: "ctl status",
  heading: "See how it is",
  aliases: ["ctl show status", "ctl show cluster", "ctl cluster status", "ctl cluster info"],
  summary: "Say whether all is well, and if not, what to do",
  about: [
    "The verdict comes first, then each finding with the command that mends it, then the members. " +
    "SYNC shows whether a standby confirms commits. Exits 3 while the cluster has no leader or no " +
    "quorum, whether or not there is a primary; a script that wants more uses pgraft ctl health. With --json: the answers of " +
    "/v1/cluster and /v1/status as cluster and node.",
  ],
  examples: {
    "pgraft ctl status": "Ask the node on this machine",
    "pgraft ctl --api 10.0.0.1:8008,10.0.0.2:8008 status": "Ask the first of two nodes that answers",
    "pgraft ctl status --watch": "Refresh until Ctrl-C",
  },
  options: { watch: WATCH_OPTION, wide: flagOption("Show timelines, epochs and Raft's roles and terms too") },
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
    const { text, result } = await look().catch((error) => {
      if (!(error instanceof CommandFailure) || error.exitCode !== EXIT.noLeader) throw error;
      return { text: "Waiting for a leader", result: null };
    });
    if (text !== printed && text !== "") await session.note(text);
    printed = text;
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
