import type { HostPort } from "../../base/mod.ts";
import type { ClusterJson, MemberJson } from "../../server/ha/schemas.ts";
import type { CliCommand } from "../framework/command.ts";
import { CommandFailure, EXIT, usageFailure } from "../framework/failure.ts";
import { flagOption, valueOption, type Values } from "../framework/options.ts";
import { escapeLine } from "../framework/text.ts";
import { choiceType } from "../framework/value_types.ts";
import { findingLines } from "./postgres.ts";
import { ctlCommand, type CtlSession, NODE_TYPE, resolveNodeNames } from "./session.ts";
import { followWork, waitTimeoutOption } from "./status.ts";

type MemberRole = "primary" | "standby" | "any";

/** The value of `--role`. */
export const ROLE_TYPE = choiceType<MemberRole>("ROLE", ["primary", "standby", "any"]);

/** The options that choose one member. */
export const MEMBER_OPTIONS = {
  role: valueOption(ROLE_TYPE, `${ROLE_TYPE.allowed}; by default the primary`, { short: "r" }),
  member: valueOption(NODE_TYPE, "The node's ID or name", { short: "m" }),
};

/** A node without a majority may name a primary that the others have replaced. */
async function fetchCurrentCluster({ client }: CtlSession): Promise<ClusterJson> {
  const cluster = await client.cluster();
  if (cluster.has_quorum && cluster.leader_id !== 0) return cluster;
  throw new CommandFailure("The contacted node knows no leader, so its answer could be out of date", EXIT.noLeader, [
    "pgraft ctl status shows which members are there",
  ]);
}

function serves(member: MemberJson, role: MemberRole): boolean {
  const isPrimary = member.role === "primary" && member.open === true;
  if (role === "primary") return isPrimary;
  const isReadable = member.state === "streaming" && !member.maintenance && !member.tags.noloadbalance;
  return isReadable || (role === "any" && isPrimary);
}

/** Finds the PostgreSQL that {@linkcode MEMBER_OPTIONS} ask for. */
export async function chooseMember(
  session: CtlSession,
  options: Values<typeof MEMBER_OPTIONS>,
): Promise<HostPort & { readonly id: number }> {
  const { role, member: wanted } = await resolveNodeNames(session.client, options);
  if (role !== null && wanted !== null) throw usageFailure("Give either --role or --member");
  // A member's address is known without a majority too.
  const { members } = wanted === null ? await fetchCurrentCluster(session) : await session.client.cluster();
  const { id, host, port } =
    members.find((one) => wanted === null ? serves(one, role ?? "primary") : one.id === wanted) ?? {};
  if (id && host && port) return { id, host, port };
  const what = wanted === null
    ? `No member serves as ${role ?? "primary"} now`
    : `Node ${wanted} is no member with PostgreSQL`;
  throw new CommandFailure(what, EXIT.failure, ["pgraft ctl status shows the members"], "not_found");
}

function healthProblems({ findings }: ClusterJson): string[] {
  return findings.filter(({ severity }) => severity === "problem").map(({ title, text }) => `${title}. ${text}`);
}

/** Waits until the cluster is healthy, and prints its problems meanwhile. */
async function waitUntilHealthy(session: CtlSession): Promise<ClusterJson> {
  return await followWork(session, {
    name: "The cluster's recovery",
    hint: "pgraft ctl explain says what it waits for",
    look: async () => {
      const cluster = await session.client.cluster().catch((error) => {
        // The node may still be starting.
        if (error instanceof CommandFailure && error.kind !== "denied") return error.message;
        throw error;
      });
      if (typeof cluster === "string") return { text: cluster, result: null };
      const [text = ""] = healthProblems(cluster);
      return { text, result: text === "" ? cluster : null };
    },
  });
}

export const LOOKUP_COMMANDS: readonly CliCommand[] = [
  ctlCommand({
    path: "ctl health",
    heading: "Look closer",
    aliases: ["ctl cluster health", "ctl nodes health"],
    summary: "Check the cluster in a script, or wait until all is well",
    about: [
      "It exits with 0 only if no finding is a problem: clients can write, every member serves, failover is not paused, backups work if they are set up, and nothing has run out. It prints warnings too.",
    ],
    examples: { "pgraft ctl health": "Check the cluster, in a script or by hand" },
    options: { wait: flagOption("Wait until all is well, at most for --timeout") },
    run: async ({ options: { wait } }, session) => {
      const cluster = wait ? await waitUntilHealthy(session) : await session.client.cluster();
      const problems = healthProblems(cluster);
      const healthy = problems.length === 0;
      const lines = [
        healthy ? "Healthy" : "Not healthy",
        ...cluster.backup ? [`  ${escapeLine(cluster.backup.text)}`] : [],
        ...findingLines(cluster.findings.filter(({ severity }) => severity !== "notice"), session).map((one) =>
          `  ${one}`
        ),
      ];
      await session.print({ healthy, problems, findings: cluster.findings }, lines);
      if (!cluster.has_quorum) return EXIT.noLeader;
      return healthy ? EXIT.ok : EXIT.failure;
    },
  }),
  ctlCommand({
    path: "ctl leader",
    instead: "ctl status",
    summary: "Name the primary and the Raft leader, which may be different nodes",
    examples: { "pgraft ctl leader --json": "Print their IDs and names" },
    run: async (_call, session) => {
      const cluster = await fetchCurrentCluster(session);
      const [primary, leader] = [
        cluster.members.find((one) => serves(one, "primary")),
        cluster.members.find(({ id }) => id === cluster.leader_id),
      ].map((one) => one ? { id: one.id, name: one.name } : null);
      const lines = [`Primary: ${primary?.name ?? "none"}`, `Raft leader: ${leader?.name ?? "none"}`];
      await session.print({ primary, leader }, lines.map(escapeLine));
    },
  }),
  ctlCommand({
    path: "ctl bootstrap run",
    instead: "ctl health --wait",
    summary: "Follow a new cluster until it has a primary and all standbys stream",
    about: ["Started nodes create and copy the database by themselves, so this changes nothing."],
    examples: { "pgraft ctl bootstrap run": "In a script, after the nodes were started" },
    options: { timeout: waitTimeoutOption(30) },
    run: async (_call, session) => {
      const { primary } = await waitUntilHealthy(session);
      await session.print(
        { primary },
        `The cluster is ready; its primary is ${primary ? session.nameOf(primary.id) : "none"}`,
      );
    },
  }),
];
