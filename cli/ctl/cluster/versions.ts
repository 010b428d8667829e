/**
 * The versions that the members run: `ctl version`, and `ctl upgrade --check`, which guides a rolling upgrade.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { commandFailure, EXIT } from "../../framework/failure.ts";
import { compact, escapeLine } from "../../framework/text.ts";
import { versionText } from "../../framework/version.ts";
import { ApiFailure } from "../api_failure.ts";
import { ctlCommand } from "../command.ts";
import type { CtlSession } from "../session.ts";
import { formatCell, tableLines } from "../table.ts";

const HTTP_CONFLICT = 409;
const COLUMNS = ["ID", "NAME", "ROLE", "PGRAFT", "MAX LEVEL", "POSTGRESQL"];

/** A member's versions, as `--json` prints them. */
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
    const node = nodes.find((candidate) => candidate.id === id);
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

/** Compares two versions. A pre-release such as `1.0.0-rc.1` is older than its release. */
function isOlder(version: string | null, other: string | null): boolean {
  if (version === null || other === null) return false;
  if (version.startsWith(`${other}-`)) return true;
  return !other.startsWith(`${version}-`) && version.localeCompare(other, "en", { numeric: true }) < 0;
}

/**
 * Lists the nodes that still need the upgrade. Upgrading pgraft leaves PostgreSQL running, so PostgreSQL's version
 * counts only once all nodes run the same pgraft.
 */
function findBehind(nodes: readonly NodeVersions[]): NodeVersions[] {
  const behind = nodes.filter((node) =>
    nodes.some((other) => isOlder(node.pgraft, other.pgraft) || (node.max_level ?? 0) < (other.max_level ?? 0))
  );
  if (behind.length > 0) return behind;
  return nodes.filter((node) => nodes.some((other) => isOlder(node.postgresql, other.postgresql)));
}

/**
 * Returns why no node may be restarted now, or null. The check covers all nodes instead of the next one, which may be
 * down because its new version does not start, and still be listed with the old version.
 */
async function findRestartBlocker({ client }: CtlSession): Promise<string | null> {
  try {
    await client.call("GET /v1/restart", { node: null });
    return null;
  } catch (error) {
    if (error instanceof ApiFailure && error.problem.status === HTTP_CONFLICT) return error.problem.detail;
    throw error;
  }
}

/** Names the next node of a rolling upgrade, the primary last. Fails while the cluster cannot spare a node. */
export async function checkUpgrade(session: CtlSession): Outcome {
  const why = await findRestartBlocker(session);
  const nodes = await readVersions(session);
  const ordered = nodes.toSorted((a, b) => Number(a.role === "primary") - Number(b.role === "primary"));
  const behind = findBehind(ordered).map(({ id }) => id);
  const next = behind[0] ?? ordered[0]?.id;
  if (next === undefined) throw commandFailure("The cluster has no members yet");

  const { level } = await session.client.call("GET /v1/nodes");
  const canRise = nodes.every(({ max_level }) => (max_level ?? 0) > level);
  const lines = compact([
    ...versionLines(nodes, session),
    "",
    `The cluster is at feature level ${level}`,
    canRise && "When you trust this version, run pgraft ctl upgrade level",
    behind.length === 0
      ? `All nodes run the same versions. An upgrade begins with ${session.nameOf(next)}`
      : `Still to upgrade: ${behind.join(", ")}. ${session.nameOf(next)} is next`,
    why === null ? "The cluster may go on" : `Wait: ${escapeLine(why)}`,
  ]);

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
    const lines = [program];
    if (nodes) lines.push("", ...versionLines(nodes, session));
    await session.print({ program, nodes }, lines);
  },
});
