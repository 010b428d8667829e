import {
  CLUSTER_RESPONSE,
  type ClusterJson,
  type MemberJson,
} from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { valueOption } from "../options.ts";
import { escapeLine } from "../style.ts";
import { choiceType } from "../text_types.ts";
import { NODE_TYPE, resolveNodeNames } from "./node_names.ts";
import { memberProblemLines } from "./postgres.ts";
import { ctlCommand, type CtlSession, printResult } from "./session.ts";

const ROLES = ["primary", "leader", "standby", "replica", "any"] as const;

/** A node without a majority may name a primary that the others have replaced. */
async function fetchCurrentCluster(
  { client }: CtlSession,
): Promise<ClusterJson> {
  const cluster = await client.get(CLUSTER_RESPONSE, "/v1/cluster");
  if (cluster.has_quorum && cluster.leader_id !== 0) return cluster;
  throw new CommandFailure(
    "The contacted node knows no leader, so its answer could be out of date",
    EXIT.noLeader,
    [
      "pgraft ctl status shows which members are there",
    ],
  );
}

function serves(member: MemberJson, role: typeof ROLES[number]): boolean {
  const isPrimary = member.role === "primary" && member.open === true;
  if (role === "primary" || role === "leader") return isPrimary;
  const isReadable = member.state === "streaming" && !member.maintenance &&
    !member.tags.noloadbalance;
  return isReadable || (role === "any" && isPrimary);
}

const DSN: CliCommand = ctlCommand({
  path: "ctl dsn",
  summary: "Print the connection string of the primary, or of another member",
  about: [
    "It leads straight to PostgreSQL. Applications should connect to the routers, which follow a failover.",
  ],
  examples: [{
    line: "pgraft ctl dsn --role standby",
    does: "Name a standby that clients may read from",
  }],
  options: {
    role: valueOption(choiceType("ROLE", ROLES), {
      short: "r",
      help:
        "primary (or leader), standby (or replica), or any; by default the primary",
    }),
    member: valueOption(NODE_TYPE, {
      short: "m",
      help: "The node's ID or name",
    }),
  },
  args: {},
  run: async ({ options }, session) => {
    const { role, member: id } = await resolveNodeNames(
      session.client,
      options,
    );
    if (role !== null && id !== null) {
      throw new CommandFailure("Give either --role or --member", EXIT.usage);
    }
    const { members } = await fetchCurrentCluster(session);
    const { host, port } = members.find((one) =>
      id === null ? serves(one, role ?? "primary") : one.id === id
    ) ?? {};
    if (host === undefined) {
      const what = id === null
        ? `No member serves as ${role ?? "primary"} now`
        : `Node ${id} is no member with PostgreSQL`;
      throw new CommandFailure(what, EXIT.failure, [
        "pgraft ctl list shows the members",
      ]);
    }
    await printResult(
      session,
      { host, port },
      escapeLine(`host=${host} port=${port}`),
    );
    return EXIT.ok;
  },
});

const LEADER: CliCommand = ctlCommand({
  path: "ctl leader",
  summary: "Name the primary and the Raft leader, which may be different nodes",
  examples: [{
    line: "pgraft ctl leader --json",
    does: "Print their IDs and names",
  }],
  options: {},
  args: {},
  run: async (_call, session) => {
    const cluster = await fetchCurrentCluster(session);
    const [primary, leader] = [
      cluster.members.find((one) => serves(one, "primary")),
      cluster.members.find(({ id }) => id === cluster.leader_id),
    ].map((one) => one ? { id: one.id, name: one.name } : null);
    const lines = [
      `Primary: ${primary?.name ?? "none"}`,
      `Raft leader: ${leader?.name ?? "none"}`,
    ];
    await printResult(
      session,
      { primary, leader },
      lines.map(escapeLine).join("\n"),
    );
    return EXIT.ok;
  },
});

function healthProblems(cluster: ClusterJson): string[] {
  const { service, members, paused } = cluster;
  const isSilentlyDown = ({ state, trouble }: MemberJson): boolean =>
    state !== "running" && state !== "streaming" && !trouble;
  return [
    ...cluster.has_quorum ? [] : ["The contacted node has no majority"],
    ...service && !service.writable ? [service.text] : [],
    ...cluster.sync?.degraded ? ["Commits wait for no standby"] : [],
    ...paused ? ["Failover is paused: pgraft ctl resume"] : [],
    ...members.filter(isSilentlyDown).map(({ name, id, state }) =>
      `${name} (${id}): ${state}`
    ),
    ...memberProblemLines(cluster),
    ...members.flatMap(({ name, id, config }) =>
      config?.fault ? [`${name} (${id}): ${config.fault}`] : []
    ),
  ];
}

const HEALTH: CliCommand = ctlCommand({
  path: "ctl health",
  aliases: ["ctl cluster health", "ctl nodes health"],
  summary: "Say whether all is well, or list what is not",
  about: [
    "It exits with 0 only if clients can write, every member serves, and failover is not paused.",
  ],
  examples: [{
    line: "pgraft ctl health",
    does: "Check the cluster, in a script or by hand",
  }],
  options: {},
  args: {},
  run: async (_call, session) => {
    const cluster = await session.client.get(CLUSTER_RESPONSE, "/v1/cluster");
    const problems = healthProblems(cluster);
    const healthy = problems.length === 0;
    const lines = [
      healthy ? "Healthy" : "Not healthy",
      ...problems.map((one) => `  ${escapeLine(one)}`),
    ];
    await printResult(session, { healthy, problems }, lines.join("\n"));
    if (!cluster.has_quorum) return EXIT.noLeader;
    return healthy ? EXIT.ok : EXIT.failure;
  },
});

/** The commands that answer one question about the cluster. */
export const LOOKUP_COMMANDS: readonly CliCommand[] = [HEALTH, LEADER, DSN];
