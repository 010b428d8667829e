/**
 * `ctl version`: the versions of pgraft and PostgreSQL that the members run.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { CliCommand } from "../../framework/command.ts";
import { versionText } from "../../framework/version.ts";
import { ctlCommand } from "../command.ts";
import type { CtlSession } from "../session.ts";
import { formatCell, tableLines } from "../table.ts";

const COLUMNS = ["ID", "NAME", "ROLE", "PGRAFT", "MAX LEVEL", "POSTGRESQL"];

/** A member's versions, as `--json` prints them. */
export interface NodeVersions {
  readonly id: number;
  readonly name: string;
  readonly role: string;
  /** Empty if it is not known. */
  readonly pgraft: string;
  /** The highest feature level (set of cluster-wide features) that its pgraft supports; null until it is reported. */
  readonly max_feature_level: number | null;
  readonly postgresql: string | null;
}

/** Combines PostgreSQL's versions from the cluster's state with pgraft's versions from the Raft membership. */
export async function fetchNodeVersions({ client }: CtlSession): Promise<NodeVersions[]> {
  const { members } = await client.cluster();
  const { nodes } = await client.call("GET /v1/nodes");
  return members.map(({ id, name, kind, role, postgresql_version }) => {
    const node = nodes.find((candidate) => candidate.id === id);
    return {
      id,
      name,
      role: kind === "witness" ? kind : role,
      pgraft: node?.version ?? "",
      max_feature_level: node?.max_feature_level ?? null,
      postgresql: postgresql_version ?? null,
    };
  });
}

/** Formats the versions as a table. */
export function versionLines(nodes: readonly NodeVersions[], { paint }: CtlSession): string[] {
  const rows = nodes.map(({ id, name, role, pgraft, max_feature_level, postgresql }) =>
    [id, name, role, pgraft, max_feature_level, postgresql].map(formatCell)
  );
  return tableLines(COLUMNS, rows, paint);
}

export const CTL_VERSION_COMMAND: CliCommand = ctlCommand({
  path: "ctl version",
  summary: "Print the versions of this program and of all nodes",
  examples: { "pgraft ctl version": "Show each node's pgraft and PostgreSQL versions" },
  run: async (_call, session) => {
    // The program's own version is printed even if no node responds.
    const nodes = await fetchNodeVersions(session).catch(async (error) => {
      if (session.signal.aborted) throw error;
      await session.note(`Could not get the node versions: ${messageOf(error)}`);
      return null;
    });
    const program = versionText().trim();
    const lines = [program];
    if (nodes) lines.push("", ...versionLines(nodes, session));
    await session.print({ program, nodes }, lines);
  },
});
