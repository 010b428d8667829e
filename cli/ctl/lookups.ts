import { type HostPort, parsedValue, type ValueType } from "../../base/mod.ts";
import {
  CLUSTER_RESPONSE,
  type ClusterJson,
  type MemberJson,
} from "../../server/ha/schemas.ts";
import {
  type CliCommand,
  type CommandGroup,
  defineGroup,
  flagOption,
  type OptionValues,
  valueOption,
} from "../command.ts";
import { CommandFailure, escapeLine, EXIT } from "../io.ts";
import { memberProblemLines } from "./postgres.ts";
import {
  ctlCommand,
  type CtlSession,
  NODE_TYPE,
  printResult,
  resolveNodeNames,
} from "./session.ts";
import { followWork, waitTimeoutOption } from "./status.ts";

type MemberRole = "primary" | "standby" | "any";

const ROLES: ReadonlyMap<string, MemberRole> = new Map([
  ["primary", "primary"],
  ["leader", "primary"],
  ["standby", "standby"],
  ["replica", "standby"],
  ["any", "any"],
]);

/** A role, also by Patroni's name. */
export const ROLE_TYPE: ValueType<MemberRole> = {
  placeholder: "ROLE",
  allowed: "primary (or leader), standby (or replica), or any",
  offer: [...ROLES.keys()],
  parse: (text) => parsedValue(ROLES.get(text)),
};

/** The options that choose one member. */
export const MEMBER_OPTIONS = {
  role: valueOption(ROLE_TYPE, {
    short: "r",
    help: `${ROLE_TYPE.allowed}; by default the primary`,
  }),
  member: valueOption(NODE_TYPE, { short: "m", help: "The node's ID or name" }),
};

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

function serves(member: MemberJson, role: MemberRole): boolean {
  const isPrimary = member.role === "primary" && member.open === true;
  if (role === "primary") return isPrimary;
  const isReadable = member.state === "streaming" && !member.maintenance &&
    !member.tags.noloadbalance;
  return isReadable || (role === "any" && isPrimary);
}

/** Finds the PostgreSQL that {@linkcode MEMBER_OPTIONS} ask for. */
export async function chooseMember(
  session: CtlSession,
  options: OptionValues<typeof MEMBER_OPTIONS>,
): Promise<HostPort & { readonly id: number }> {
  const { role, member: wanted } = await resolveNodeNames(
    session.client,
    options,
  );
  if (role !== null && wanted !== null) {
    throw new CommandFailure("Give either --role or --member", EXIT.usage);
  }
  // A member's address is known without a majority too.
  const { members } = wanted === null
    ? await fetchCurrentCluster(session)
    : await session.client.get(CLUSTER_RESPONSE, "/v1/cluster");
  const { id, host, port } =
    members.find((one) =>
      wanted === null ? serves(one, role ?? "primary") : one.id === wanted
    ) ?? {};
  if (id && host && port) return { id, host, port };
  const what = wanted === null
    ? `No member serves as ${role ?? "primary"} now`
    : `Node ${wanted} is no member with PostgreSQL`;
  throw new CommandFailure(what, EXIT.failure, [
    "pgraft ctl list shows the members",
  ], "not_found");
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
  options: MEMBER_OPTIONS,
  args: {},
  run: async ({ options }, session) => {
    const { host, port } = await chooseMember(session, options);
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
    ...cluster.backup?.problems ?? [],
    ...memberProblemLines(cluster),
    ...members.flatMap(({ name, id, config }) =>
      config?.fault ? [`${name} (${id}): ${config.fault}`] : []
    ),
  ];
}

/** Prints what the cluster lacks until it is healthy. */
async function waitUntilHealthy(
  session: CtlSession,
): Promise<ClusterJson> {
  return await followWork(session, {
    name: "The cluster's recovery",
    hint: "pgraft ctl explain says what it waits for",
    look: async () => {
      const cluster = await session.client.get(CLUSTER_RESPONSE, "/v1/cluster")
        .catch((error) => {
          // The node may still be starting.
          if (error instanceof CommandFailure && error.kind !== "denied") {
            return error.message;
          }
          throw error;
        });
      if (typeof cluster === "string") return { text: cluster, result: null };
      const isUnformed = cluster.members.some((one) =>
        one.kind === "data" && one.role === "none"
      );
      const [text = isUnformed ? "PostgreSQL starts" : ""] = healthProblems(
        cluster,
      );
      return { text, result: text === "" ? cluster : null };
    },
  });
}

const BOOTSTRAP: CliCommand = ctlCommand({
  path: "ctl bootstrap run",
  summary:
    "Follow a new cluster until it has a primary and all standbys stream",
  about: [
    "Started nodes create and copy the database by themselves, so this changes nothing.",
  ],
  examples: [{
    line: "pgraft ctl bootstrap run",
    does: "In a script, after the nodes were started",
  }],
  options: { timeout: waitTimeoutOption(30) },
  args: {},
  run: async (_call, session) => {
    const { primary } = await waitUntilHealthy(session);
    await printResult(
      session,
      { primary },
      `The cluster is ready; its primary is ${
        primary ? `node ${primary.id}` : "none"
      }`,
    );
    return EXIT.ok;
  },
});

const HEALTH: CliCommand = ctlCommand({
  path: "ctl health",
  aliases: ["ctl cluster health", "ctl nodes health"],
  summary: "Say whether all is well, or list what is not",
  about: [
    "It exits with 0 only if clients can write, every member serves, failover is not paused, and backups work if they are set up.",
  ],
  examples: [{
    line: "pgraft ctl health",
    does: "Check the cluster, in a script or by hand",
  }],
  options: {
    wait: flagOption({ help: "Wait until all is well, at most for --timeout" }),
  },
  args: {},
  run: async ({ options: { wait } }, session) => {
    const cluster = wait
      ? await waitUntilHealthy(session)
      : await session.client.get(CLUSTER_RESPONSE, "/v1/cluster");
    const problems = healthProblems(cluster);
    const healthy = problems.length === 0;
    const lines = [
      healthy ? "Healthy" : "Not healthy",
      ...cluster.backup ? [`  ${escapeLine(cluster.backup.text)}`] : [],
      ...problems.map((one) => `  ${escapeLine(one)}`),
    ];
    await printResult(session, { healthy, problems }, lines.join("\n"));
    if (!cluster.has_quorum) return EXIT.noLeader;
    return healthy ? EXIT.ok : EXIT.failure;
  },
});

/** The commands that answer one question about the cluster. */
export const LOOKUP_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  HEALTH,
  LEADER,
  DSN,
  defineGroup({
    path: "ctl bootstrap",
    summary: "The first start of a cluster",
    about: [
      "bootstrap init is pgraft init, and bootstrap validate is pgraft ctl doctor.",
    ],
    examples: [{
      line: "pgraft ctl bootstrap run",
      does: "Wait until the cluster is ready",
    }],
    options: {},
  }),
  BOOTSTRAP,
];
