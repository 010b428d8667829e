import { formatHostPort, formatRoundedBytes } from "../../base/mod.ts";
import {
  CLUSTER_RESPONSE,
  type ClusterJson,
  type MemberJson,
} from "../../server/schemas/mod.ts";
import { type CliCommand, type CommandGroup, defineGroup } from "../command.ts";
import { EXIT } from "../exit_codes.ts";
import { escapeLine } from "../style.ts";
import {
  formatMemberNotes,
  memberProblemLines,
  postgresCells,
  serviceLines,
  stateCell,
} from "./postgres.ts";
import { ctlCommand, type CtlSession } from "./session.ts";
import { formatCell, type TableCell, tableLines } from "./table.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "./watch.ts";

/** A table of the members. */
interface MemberView {
  readonly columns: readonly string[];
  readonly rows: (cluster: ClusterJson) => TableCell[][];
}

const COLUMNS = ["MEMBER", "ADDRESS", "ROLE", "STATE", "TL", "LAG", "SYNC"];

function listRow(
  cluster: ClusterJson,
  member: MemberJson,
  prefix = "",
): TableCell[] {
  const { name, host, port, kind, role } = member;
  return [
    prefix + name,
    host && port ? formatHostPort({ host, port }) : "-",
    kind === "witness" ? kind : role,
    stateCell(member),
    ...postgresCells(cluster, member),
  ];
}

/** Reports are of different moments and may form a cycle, so each member is taken once. */
function topologyRows(cluster: ClusterJson): TableCell[][] {
  const rank = (one: MemberJson): number =>
    one.role === "primary" ? 0 : one.upstream_id ? 2 : 1;
  const members = cluster.members.toSorted((a, b) => rank(a) - rank(b));
  const left = new Set(members);
  const branch = (member: MemberJson, depth: number): TableCell[][] =>
    !left.delete(member) ? [] : [
      listRow(cluster, member, depth === 0 ? "" : "+ ".padStart(2 * depth)),
      ...members.filter((one) => one.upstream_id === member.id).flatMap((one) =>
        branch(one, depth + 1)
      ),
    ];
  return members.flatMap((member) => branch(member, 0));
}

function replicationRows({ members }: ClusterJson): TableCell[][] {
  return members.filter(({ kind }) => kind === "data").map((member) => [
    member.name,
    stateCell(member),
    formatCell(members.find(({ id }) => id === member.upstream_id)?.name),
    formatCell(member.lsn),
    ...[member.lag_bytes, member.replay_lag_bytes].map((bytes) =>
      member.role === "standby" && typeof bytes === "number"
        ? formatRoundedBytes(bytes)
        : "-"
    ),
  ]);
}

async function fetchView(
  { client, paint }: CtlSession,
  { columns, rows }: MemberView,
): Promise<WatchOutput> {
  const cluster = await client.get(CLUSTER_RESPONSE, "/v1/cluster");
  const { members } = cluster;
  // Below the table, so that it fits 80 columns.
  const notes = members.filter((one) => formatMemberNotes(one) !== "").map((
    one,
  ) => `${one.name}: ${formatMemberNotes(one)}`);
  const lines = [
    ...tableLines(columns, rows(cluster), paint),
    "",
    ...[...notes, ...memberProblemLines(cluster)].map(escapeLine),
    ...serviceLines(cluster, paint),
  ];
  return {
    body: { members },
    text: lines.join("\n").trimEnd(),
    exitCode: cluster.has_quorum ? EXIT.ok : EXIT.noLeader,
  };
}

const REPLICATION_VIEW: MemberView = {
  columns: ["MEMBER", "STATE", "UPSTREAM", "LSN", "TO RECEIVE", "TO REPLAY"],
  rows: replicationRows,
};

/** The output of `pgraft ctl replication status`. */
export function fetchReplication(session: CtlSession): Promise<WatchOutput> {
  return fetchView(session, REPLICATION_VIEW);
}

function viewCommand(
  path: string,
  aliases: readonly string[],
  summary: string,
  view: MemberView,
): CliCommand {
  return ctlCommand({
    path,
    aliases,
    summary,
    about: [
      "It exits with 3 if the contacted node has no majority, because its view may then be out of date.",
    ],
    examples: [{
      line: `pgraft ${path} --watch`,
      does: "Refresh until Ctrl-C",
    }],
    options: { watch: WATCH_OPTION },
    args: {},
    run: ({ options }, session) =>
      printOrWatch(session, options.watch, () => fetchView(session, view)),
  });
}

/** The tables of the members' PostgreSQL. */
export const MEMBER_LIST_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  viewCommand("ctl list", [], "List the members with their roles and lag", {
    columns: COLUMNS,
    rows: (cluster) => cluster.members.map((one) => listRow(cluster, one)),
  }),
  viewCommand("ctl topology", [], "Show who streams from whom", {
    columns: COLUMNS,
    rows: topologyRows,
  }),
  defineGroup({
    path: "ctl replication",
    summary: "Streaming between the members",
    examples: [{
      line: "pgraft ctl replication status",
      does: "Show each standby's lag",
    }],
    options: {},
  }),
  viewCommand(
    "ctl replication status",
    [
      "ctl replication-status",
      "ctl show replication",
      "ctl replica list",
      "ctl replica status",
    ],
    "Show how much WAL each standby has yet to receive and to replay",
    REPLICATION_VIEW,
  ),
];
