/**
 * `ctl status`: a verdict on the cluster's health, the findings, and a table of the members.
 *
 * A finding is a diagnosis by the cluster: a problem, a warning or a notice.
 *
 * @module
 */
import { describeQuorum, formatHostPort } from "../../../base/mod.ts";
import type { StatusJson } from "../../../server/platform/http/schemas.ts";
import {
  type ClusterJson,
  describeLayout,
  isNodeUnreachable,
  type MemberJson,
} from "../../../server/status/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { EXIT } from "../../framework/failure.ts";
import { flagOption } from "../../framework/options.ts";
import { compact, escapeLine, type Paint } from "../../framework/text.ts";
import { ctlCommand } from "../command.ts";
import { formatMemberNotes, formatWarming, postgresCells, stateCell } from "../member_format.ts";
import { standaloneRouterLines } from "../router_format.ts";
import type { CtlSession } from "../session.ts";
import { formatCell, formatElapsed, type TableCell, tableLinesWithout } from "../table.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "../watch.ts";
import { findingLines } from "./findings.ts";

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
  "WARM",
  "ROUTER TEST",
  "RAFT",
  "LAST CONTACT",
];
const WIDE_COLUMNS = ["TIMELINE", "RAFT", "LAST CONTACT"];

const VERDICTS = {
  healthy: { text: "Healthy", style: "green" },
  unknown: { text: "Fault tolerance is unknown", style: "green" },
  in_progress: { text: "Operation in progress", style: "yellow" },
  degraded: { text: "Needs attention", style: "yellow" },
} as const;

function roleCell({ kind, role, read_replica }: MemberJson): string {
  if (read_replica) return "replica";
  if (kind === "witness") return kind;
  return role === "none" ? "-" : role;
}

/** Returns the cells in the order of {@linkcode COLUMNS}. `postgresCells` supplies TIMELINE, LAG and SYNC. */
function memberRow(cluster: ClusterJson, member: MemberJson): TableCell[] {
  const { host, port } = member;
  return [
    formatCell(member.id),
    member.name,
    cluster.layout?.sites.find(({ members }) => members.includes(member.id))?.name ?? "-",
    member.zone ?? "-",
    host && port ? formatHostPort({ host, port }) : "-",
    roleCell(member),
    stateCell(member),
    ...postgresCells(cluster, member),
    formatWarming(member),
    formatCell(cluster.routers?.nodes.find(({ id }) => id === member.id)?.self_test.state),
    isNodeUnreachable(member) ? "-" : member.raft,
    formatElapsed(member.last_contact_ms),
  ];
}

/** Whether clients can write. A cluster without PostgreSQL reports no service, and needs only a quorum. */
function isWritable({ service, has_quorum: hasQuorum }: ClusterJson): boolean {
  return service?.writable ?? hasQuorum;
}

/** Judges the cluster by its findings or, if none matters, by whether it could survive the loss of a node. */
function assessHealth({ service, findings }: ClusterJson): keyof typeof VERDICTS {
  const important = findings.filter(({ severity }) => severity !== "notice");
  if (important.length > 0) {
    // `is_expected` marks an expected effect of a bootstrap, join or switchover that is on schedule.
    const areAllExpected = important.every((finding) => finding.is_expected);
    return areAllExpected ? "in_progress" : "degraded";
  }

  // Clients can write, but the loss of one node could stop them.
  if (service?.code === "not_fault_tolerant") return "degraded";
  // The members' reports do not show whether a failover would succeed, so make no claim.
  if (service?.code === "fault_tolerance_unknown") return "unknown";
  return "healthy";
}

/** The verdict with which `ctl status` and `ctl health` both begin. */
export function verdictOf(cluster: ClusterJson): string {
  return VERDICTS[assessHealth(cluster)].text;
}

function describeService(cluster: ClusterJson): string {
  if (cluster.service) return cluster.service.text;
  return cluster.has_quorum
    ? "The key-value store is writable"
    : "The cluster state is unknown: there is no Raft leader";
}

/** Formats the first line: whether the cluster is healthy, and whether clients can write. */
function verdictLine(cluster: ClusterJson, paint: Paint): string {
  const health = assessHealth(cluster);
  const { text, style } = VERDICTS[health];
  // The description of the service already says what is unknown.
  const prefix = health === "unknown" ? "" : `${text}. `;
  const service = escapeLine(describeService(cluster));
  if (isWritable(cluster)) return paint(style, prefix + service);

  // An outage needs no verdict, unless a running operation explains it.
  return paint("red", health === "in_progress" ? prefix + service : service);
}

function memberName({ members }: ClusterJson, id: number): string {
  if (id === 0) return "none";
  // The synchronous standbys may still include a node that was just removed.
  return members.find((member) => member.id === id)?.name ?? `removed node ${id}`;
}

/** The lines below the table. `node` is the contacted node. */
function detailLines(cluster: ClusterJson, node: StatusJson): string[] {
  const { sync, backup, members } = cluster;
  let heading = `Cluster ${cluster.name}`;
  if (sync) {
    const standbys = sync.standbys.map((id) => memberName(cluster, id));
    heading += `: commits wait for ${describeQuorum(sync.required, standbys)}`;
  }
  const lines = [heading, ...describeLayout(cluster)];
  if (backup) lines.push(`Backups: ${backup.text}`);

  const problems: string[] = [];
  if (node.disk_full) problems.push("disk full");
  if (node.waiting_for) problems.push(`waiting for ${node.waiting_for}`);
  if (problems.length > 0) lines.push(`This node (${node.name}): ${problems.join(", ")}`);
  if (node.server_log) lines.push(`PostgreSQL log on ${node.name}: ${node.server_log}`);

  for (const member of members) {
    const notes = formatMemberNotes(member);
    if (notes !== "") lines.push(`${member.name}: ${notes}`);
  }
  const warmingErrors = new Set(members.flatMap(({ warming }) => warming?.error ?? []));
  return [...lines, ...warmingErrors].map(escapeLine);
}

/** The lines that `--wide` adds. */
function protocolLines(cluster: ClusterJson, node: StatusJson): string[] {
  const { primary, sync } = cluster;
  const applied = `applied entry ${formatCell(node.raft?.applied_index)} of ${formatCell(node.raft?.commit_index)}`;
  return compact([
    primary && `PostgreSQL: epoch ${primary.epoch}, timeline ${primary.timeline}, mode ${sync?.mode}`,
    `Raft: leader ${memberName(cluster, cluster.leader_id)}, term ${cluster.term}`,
    `Contacted ${node.name}: ${node.state}, ${applied}, up ${formatElapsed(node.uptime_ms)}, version ${node.version}`,
  ]).map(escapeLine);
}

/** The output of `pgraft ctl status`. */
export async function fetchClusterStatus(session: CtlSession, { wide } = { wide: false }): Promise<WatchOutput> {
  const { client, paint } = session;
  const cluster = await client.cluster();
  const node = await client.call("GET /v1/status");

  const hidden = wide ? [] : [...WIDE_COLUMNS];
  const siteCount = cluster.layout?.sites.length ?? 0;
  if (siteCount <= 1) hidden.push("SITE");
  if (!cluster.members.some(({ zone }) => zone)) hidden.push("ZONE");
  if (!cluster.members.some(({ warming }) => warming)) hidden.push("WARM");
  const tests = cluster.routers?.nodes.filter(({ self_test }) => wide || self_test.state !== "passing") ?? [];
  if (tests.length === 0) hidden.push("ROUTER TEST");

  const rows = cluster.members.map((member) => memberRow(cluster, member));
  const routers = cluster.routers ? standaloneRouterLines(cluster.routers, wide, paint) : [];
  if (routers.length > 0) routers.push("");
  const text = [
    verdictLine(cluster, paint),
    ...findingLines(cluster.findings, session),
    "",
    ...tableLinesWithout(hidden, COLUMNS, rows, paint),
    "",
    ...routers,
    ...detailLines(cluster, node),
  ];
  if (wide) text.push(...protocolLines(cluster, node));
  return { body: { cluster, node }, text, exitCode: cluster.has_quorum ? EXIT.ok : EXIT.noLeader };
}

export const STATUS_COMMAND: CliCommand = ctlCommand({
  path: "ctl status",
  aliases: ["ctl show status", "ctl show cluster", "ctl cluster status", "ctl cluster info"],
  summary: "Show the state of the cluster and its nodes",
  about: [
    "Shows the overall health, each finding with a suggested command, and a table of nodes. SYNC marks the " +
    "synchronous standbys, and WARM is the share of the primary's hot pages that a standby has in memory. " +
    "ROUTER TEST appears while the self-test of a node's router does not pass. A second table lists the standalone " +
    "routers, those with trouble first. " +
    "Exits with code 3 if there is no Raft leader or no quorum, even if there is a primary; use " +
    "pgraft ctl health for a full check in scripts. --json prints the responses of /v1/cluster and /v1/status " +
    "in the fields cluster and node.",
  ],
  examples: {
    "pgraft ctl status": "Query the local node",
    "pgraft ctl --api 10.0.0.1:8008,10.0.0.2:8008 status": "Query the first node that responds",
    "pgraft ctl status --watch": "Refresh until Ctrl-C",
  },
  options: {
    watch: WATCH_OPTION,
    wide: flagOption("Also show timelines, last contact, Raft election state and all routers"),
  },
  run: ({ options }, session) => printOrWatch(session, options.watch, () => fetchClusterStatus(session, options)),
});
