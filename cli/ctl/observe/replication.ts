/**
 * `ctl replication status`: the tree of streaming replication, with each standby's lag.
 *
 * @module
 */
import { formatRoundedBytes } from "../../../base/mod.ts";
import type { ClusterJson, MemberJson } from "../../../server/status/schemas.ts";
import type { CliCommand } from "../../framework/command.ts";
import { EXIT } from "../../framework/failure.ts";
import { ctlCommand } from "../command.ts";
import { stateCell } from "../member_format.ts";
import type { CtlSession } from "../session.ts";
import { formatCell, type TableCell, tableLines } from "../table.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "../watch.ts";

const INDENT_PER_LEVEL = 2;

/** Orders the roots of the tree: the primary, then members without an upstream, then the rest. */
function rootRank(member: MemberJson): number {
  if (member.role === "primary") return 0;
  return member.upstream_id ? 2 : 1;
}

function lagCell({ role }: MemberJson, bytes: number | null | undefined): string {
  return role === "standby" && typeof bytes === "number" ? formatRoundedBytes(bytes) : "-";
}

/**
 * Lists the database nodes depth-first, each standby below its upstream:
 *
 * ```text
 * node1        the primary
 * + node2      streams from node1
 *   + node3    streams from node2
 * ```
 */
function replicationRows(cluster: ClusterJson): TableCell[][] {
  const members = cluster.members.filter(({ kind }) => kind === "database").sort((a, b) => rootRank(a) - rootRank(b));
  const rows: TableCell[][] = [];
  // Members report at different times, so their upstreams may form a cycle.
  const visited = new Set<MemberJson>();

  function visit(member: MemberJson, depth: number): void {
    if (visited.has(member)) return;
    visited.add(member);

    const indent = depth === 0 ? "" : "+ ".padStart(INDENT_PER_LEVEL * depth);
    const upstream = members.find(({ id }) => id === member.upstream_id);
    rows.push([
      indent + member.name,
      stateCell(member),
      formatCell(upstream?.name),
      formatCell(member.lsn),
      lagCell(member, member.lag_bytes),
      lagCell(member, member.replay_lag_bytes),
    ]);
    for (const standby of members) {
      if (standby.upstream_id === member.id) visit(standby, depth + 1);
    }
  }

  // Try every member as a root, so that one with an unknown upstream is listed too. The sort has put real roots first.
  for (const member of members) visit(member, 0);
  return rows;
}

/** The output of `pgraft ctl replication status`. */
export async function fetchReplication({ client, paint }: CtlSession): Promise<WatchOutput> {
  const cluster = await client.cluster();
  return {
    body: { members: cluster.members },
    text: tableLines(
      ["NODE", "STATE", "UPSTREAM", "LSN", "RECEIVE LAG", "REPLAY LAG"],
      replicationRows(cluster),
      paint,
    ),
    exitCode: cluster.has_quorum ? EXIT.ok : EXIT.noLeader,
  };
}

export const REPLICATION_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl replication",
    summary: "Show replication lag and slots, or set the synchronous mode",
    examples: { "pgraft ctl replication status": "Show each standby's lag" },
  },
  ctlCommand({
    path: "ctl replication status",
    aliases: [
      "ctl replication-status",
      "ctl show replication",
      "ctl replica list",
      "ctl replica status",
    ],
    summary: "Show the replication topology and each standby's lag",
    about: ["Exits with code 3 if the contacted node has no quorum, because its information may be out of date."],
    examples: { "pgraft ctl replication status --watch": "Refresh until Ctrl-C" },
    options: { watch: WATCH_OPTION },
    run: ({ options }, session) => printOrWatch(session, options.watch, () => fetchReplication(session)),
  }),
];
