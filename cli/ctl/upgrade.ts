import { messageOf } from "../../base/mod.ts";
import { versionText } from "../version.ts";
import {
  CLUSTER_RESPONSE,
  NODES_RESPONSE,
  RESTART_CHECK_RESPONSE,
} from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { flagOption } from "../options.ts";
import { escapeLine } from "../style.ts";
import { ApiFailure } from "./problem.ts";
import {
  ctlCommand,
  type CtlSession,
  printNote,
  printResult,
  printSuccess,
} from "./session.ts";
import { formatCell, tableLines } from "./table.ts";

const COLUMNS = ["ID", "NAME", "ROLE", "PGRAFT", "PROTOCOL", "POSTGRESQL"];

interface NodeVersions {
  readonly id: number;
  readonly name: string;
  readonly role: string;
  readonly pgraft: string;
  readonly protocol: number | null;
  readonly postgresql: string | null;
}

async function readVersions({ client }: CtlSession): Promise<NodeVersions[]> {
  const { members } = await client.get(CLUSTER_RESPONSE, "/v1/cluster");
  const { nodes } = await client.get(NODES_RESPONSE, "/v1/nodes");
  return members.map(({ id, name, kind, role, postgresql_version }) => {
    const node = nodes.find((one) => one.id === id);
    return {
      id,
      name,
      role: kind === "witness" ? kind : role,
      pgraft: node?.version ?? "",
      protocol: node?.protocol ?? null,
      postgresql: postgresql_version ?? null,
    };
  });
}

function versionLines(
  nodes: readonly NodeVersions[],
  { paint }: CtlSession,
): string[] {
  const rows = nodes.map(({ id, name, role, pgraft, protocol, postgresql }) =>
    [id, name, role, pgraft, protocol, postgresql].map(formatCell)
  );
  return tableLines(COLUMNS, rows, paint);
}

/** A pre-release such as `1.0.0-rc.1` is older than its release. */
function isOlder(version: string | null, other: string | null): boolean {
  if (version === null || other === null) return false;
  if (version.startsWith(`${other}-`)) return true;
  return !other.startsWith(`${version}-`) &&
    version.localeCompare(other, "en", { numeric: true }) < 0;
}

function isBehind(node: NodeVersions, other: NodeVersions): boolean {
  return isOlder(node.pgraft, other.pgraft) ||
    (node.protocol ?? 0) < (other.protocol ?? 0) ||
    isOlder(node.postgresql, other.postgresql);
}

async function whyWait(
  { client }: CtlSession,
  id: number,
): Promise<string | null> {
  try {
    await client.get(RESTART_CHECK_RESPONSE, `/v1/restart?node=${id}`);
    return null;
  } catch (error) {
    if (error instanceof ApiFailure && error.problem.status === 409) {
      return error.problem.detail;
    }
    throw error;
  }
}

async function checkUpgrade(session: CtlSession): Promise<number> {
  const nodes = await readVersions(session);
  const ordered = nodes.toSorted((a, b) =>
    Number(a.role === "primary") - Number(b.role === "primary")
  );
  const behind = ordered.filter((node) =>
    nodes.some((other) => isBehind(node, other))
  ).map(({ id }) => id);
  const next = behind[0] ?? ordered[0]?.id;
  if (next === undefined) {
    throw new CommandFailure("The cluster has no members yet", EXIT.failure);
  }
  const why = await whyWait(session, next);
  const lines = [
    ...versionLines(nodes, session),
    "",
    behind.length === 0
      ? `All nodes run the same versions. An upgrade begins with node ${next}`
      : `Still to upgrade: ${behind.join(", ")}. Node ${next} is next`,
    why === null ? "The cluster may go on" : `Wait: ${escapeLine(why)}`,
  ];
  const body = { nodes, behind, next, allowed: why === null, why };
  await printSuccess(session, body, lines.join("\n"));
  return why === null ? EXIT.ok : EXIT.failure;
}

/** `pgraft ctl upgrade --check`. */
export const UPGRADE_CHECK_COMMAND: CliCommand = ctlCommand({
  path: "ctl upgrade",
  summary: "Show each node's versions, and whether an upgrade may go on",
  about: [
    "It names the node to upgrade next, the primary last, and exits with 1 while that node must not be " +
    "restarted. For a new major version of PostgreSQL, see pgraft upgrade.",
  ],
  examples: [{
    line: "pgraft ctl upgrade --check",
    does: "Before each node of an upgrade",
  }],
  options: { check: flagOption({ help: "Only check; required" }) },
  args: {},
  run: async ({ options: { check } }, session) => {
    if (check) return await checkUpgrade(session);
    throw new CommandFailure(
      "Give --check: this command installs nothing",
      EXIT.usage,
      ["docs/upgrade.md has the steps of an upgrade"],
    );
  },
});

/** `pgraft ctl version`. */
export const CTL_VERSION_COMMAND: CliCommand = ctlCommand({
  path: "ctl version",
  summary:
    "Print the versions of this program and, if a node answers, of all members",
  examples: [{
    line: "pgraft ctl version",
    does: "See which pgraft and PostgreSQL run where",
  }],
  options: {},
  args: {},
  run: async (_call, session) => {
    const nodes = await readVersions(session).catch(async (error) => {
      if (session.signal.aborted) throw error;
      await printNote(
        session,
        `The members' versions are not known: ${messageOf(error)}`,
      );
      return null;
    });
    const program = versionText().trim();
    await printResult(
      session,
      { program, nodes },
      [program, ...nodes ? ["", ...versionLines(nodes, session)] : []].join(
        "\n",
      ),
    );
    return EXIT.ok;
  },
});
