import { formatHostPort, formatRoundedBytes, parseHost, parseHostPort } from "../../../base/mod.ts";
import type { BodyFor } from "../../../server/api/mod.ts";
import type { ClusterJson, MemberJson, NodeJson } from "../../../server/ha/schemas.ts";
import type { SECRET_RESPONSE } from "../../../server/members/schemas.ts";
import type { JsonOf } from "../../../server/platform/http/contract.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { CommandFailure, EXIT, usageFailure } from "../../framework/failure.ts";
import { flagOption, optionalArgument, requiredArgument, valueOption } from "../../framework/options.ts";
import { escapeLine } from "../../framework/text.ts";
import { choiceType, secondsType, textType, wholeNumberType } from "../../framework/value_types.ts";
import { formatCell, type TableCell, tableLines, tableLinesWithout, WIDE_OPTION } from "../output.ts";
import { stateCell } from "../postgres.ts";
import { CA_NOT_REPLACED, describePreviousSecret } from "../secret_notes.ts";
import {
  CONFIRM_OPTIONS,
  ctlCommand,
  type CtlSession,
  NODE_ARGUMENT,
  NODE_ID_TYPE,
  NODE_TYPE,
  TARGET_TYPE,
} from "../session.ts";
import { formatElapsed } from "../status.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "../watch.ts";

const MAX_PORT = 65535;
const MIN_LIFE_MS = 1000;
const MAX_LIFE_MS = 7 * 86_400_000;

const COLUMNS = ["ID", "NAME", "ROLE", "LEADER", "RAFT ADDRESS", "API", "MATCH", "ACTIVE", "LAST CONTACT"];

function raftCells(node: NodeJson): TableCell[] {
  return [
    formatCell(node.id),
    node.name,
    node.role,
    node.leader ? { text: "yes", style: "bold" } : "no",
    node.raft_address,
    formatCell(node.api),
    formatCell(node.match_index),
    node.active ? "yes" : { text: "no", style: "red" },
    formatElapsed(node.last_contact_ms),
  ];
}

/** The output of `pgraft ctl nodes list`, for all members or the one with the ID `only`. */
export async function fetchNodeTable(
  { client, paint }: CtlSession,
  isWide = false,
  only: number | null = null,
): Promise<WatchOutput> {
  const all = await client.call("GET /v1/nodes");
  const nodes = all.nodes.filter(({ id }) => id === (only ?? id));
  if (only !== null && nodes.length === 0) {
    throw new CommandFailure(`Node ${only} is no member of the cluster`, EXIT.failure, [
      "pgraft ctl nodes list shows the members",
    ], "not_found");
  }
  const cluster = await client.cluster();
  const members = cluster.members.filter(({ id }) => id === (only ?? id));
  const text = tableLinesWithout(isWide ? [] : ["MATCH", "LAST CONTACT"], COLUMNS, nodes.map(raftCells), paint);
  return { body: { ...all, nodes, members }, text };
}

/** `HOST:PORT`, or the host and the port as two words. */
function raftAddress(address: string, port: number | null): string {
  const host = parseHost(address);
  const place = port === null ? parseHostPort(address) : host === null ? null : { host, port };
  if (place !== null) return formatHostPort(place);
  throw usageFailure(`"${address}" is not a valid node address; write HOST:PORT, such as 10.0.0.4:7400`);
}

/** Each standby below its upstream. Reports come from different moments and may form a cycle, so none is visited twice. */
function replicationRows(cluster: ClusterJson): TableCell[][] {
  const rank = (one: MemberJson): number => one.role === "primary" ? 0 : one.upstream_id ? 2 : 1;
  const members = cluster.members.filter(({ kind }) => kind === "data").sort((a, b) => rank(a) - rank(b));
  const left = new Set(members);
  const branch = (member: MemberJson, depth: number): TableCell[][] =>
    !left.delete(member) ? [] : [
      [
        (depth === 0 ? "" : "+ ".padStart(2 * depth)) + member.name,
        stateCell(member),
        formatCell(members.find(({ id }) => id === member.upstream_id)?.name),
        formatCell(member.lsn),
        ...[member.lag_bytes, member.replay_lag_bytes].map((bytes) =>
          member.role === "standby" && typeof bytes === "number" ? formatRoundedBytes(bytes) : "-"
        ),
      ],
      ...members.filter((one) => one.upstream_id === member.id).flatMap((one) => branch(one, depth + 1)),
    ];
  return members.flatMap((member) => branch(member, 0));
}

/** The output of `pgraft ctl replication status`. */
export async function fetchReplication({ client, paint }: CtlSession): Promise<WatchOutput> {
  const cluster = await client.cluster();
  return {
    body: { members: cluster.members },
    text: tableLines(
      ["MEMBER", "STATE", "UPSTREAM", "LSN", "TO RECEIVE", "TO REPLAY"],
      replicationRows(cluster),
      paint,
    ),
    exitCode: cluster.has_quorum ? EXIT.ok : EXIT.noLeader,
  };
}

export const REPLICATION_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl replication",
    heading: "Failover",
    summary: "Streaming between the members",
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
    summary: "Show who streams from whom, and how much WAL each has yet to receive and to replay",
    about: ["It exits with 3 if the contacted node has no majority, because its view may then be out of date."],
    examples: { "pgraft ctl replication status --watch": "Refresh until Ctrl-C" },
    options: { watch: WATCH_OPTION },
    run: ({ options }, session) => printOrWatch(session, options.watch, () => fetchReplication(session)),
  }),
];

export const JOIN_TOKEN_COMMAND: CliCommand = ctlCommand({
  path: "ctl join-token",
  heading: "Access",
  summary: "Create a token with which one new node joins",
  about: [
    "The token alone goes to standard output. Its bearer gets a copy of all data. " +
    "Unused tokens become invalid with the cluster secret.",
  ],
  examples: { "pgraft ctl join-token": "Make a token for pgraft init --join" },
  options: {
    expires: valueOption(secondsType("TIME", MIN_LIFE_MS, MAX_LIFE_MS), "How long the token is valid; else an hour"),
  },
  run: async ({ options: { expires } }, session) => {
    const body = await session.client.call("POST /v1/join-tokens", {
      body: expires === null ? {} : { expires_in_ms: expires },
    });
    await session.print(body, body.token);
    const end = new Date(body.expires_at_ms).toISOString();
    await session.note(
      `Give it to sudo pgraft init --join on the new machine, with --replace NAME for a dead node; it works once, until ${end}`,
    );
  },
});

function printSecret(session: CtlSession, answer: JsonOf<typeof SECRET_RESPONSE>): Promise<void> {
  return session.print(answer, escapeLine(answer.secret));
}

export const SECRET_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl secret",
    heading: "Access",
    summary: "Show or change the secret that lets new nodes into the cluster",
    examples: { "pgraft ctl secret show": "Print it" },
  },
  ctlCommand({
    path: "ctl secret show",
    summary: "Print the secret that a node needs to join",
    examples: { "pgraft ctl secret show > secret": "Make the secret_file of a new node" },
    run: async (_call, session) => printSecret(session, await session.client.call("GET /v1/secret")),
  }),
  ctlCommand({
    path: "ctl secret rotate",
    summary: "Give the cluster another secret, and print it",
    about: [
      "Nodes can no longer join with the old secret. Members do not need it: no connection ends and no write waits. " +
      "Write the new one into the secret_file of nodes that may have to join again with an empty disk.",
    ],
    examples: { "pgraft ctl secret rotate": "Change it" },
    run: async (_call, session) => {
      await printSecret(session, await session.client.call("POST /v1/secret"));
      await session.note(CA_NOT_REPLACED);
    },
  }),
];

async function moveLeadership(
  session: CtlSession,
  route: "POST /v1/transfer" | "POST /v1/election",
  body: BodyFor<"POST /v1/transfer">,
): Outcome {
  const answer = await session.client.call(route, { body });
  const words = `${session.nameOf(answer.leader_id)} leads in term ${answer.term}`;
  await session.printSuccess(answer, words);
}

export const LEADERSHIP_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl raft",
    heading: "Building blocks",
    summary: "The consensus group and its log; its leader need not be the primary",
    examples: { "pgraft ctl raft transfer 2": "Make node 2 the Raft leader" },
  },
  ctlCommand({
    path: "ctl raft transfer",
    aliases: ["ctl transfer"],
    summary: "Hand the leadership of the Raft group to another node",
    examples: {
      "pgraft ctl raft transfer": "Let the leader choose",
      "pgraft ctl raft transfer 2": "Hand it to node 2",
    },
    args: { target: optionalArgument(TARGET_TYPE, "The new leader; by default the current leader chooses") },
    run: ({ args }, session) =>
      moveLeadership(session, "POST /v1/transfer", args.target === null ? {} : { target: args.target }),
  }),
  ctlCommand({
    path: "ctl raft election",
    aliases: ["ctl election", "ctl force-election"],
    summary: "Start a Raft election on the contacted node",
    examples: { "pgraft ctl --api 10.0.0.2:8008 raft election": "Make the node at 10.0.0.2 a candidate" },
    run: (_call, session) => moveLeadership(session, "POST /v1/election", {}),
  }),
  ctlCommand({
    path: "ctl raft snapshot",
    aliases: ["ctl snapshot"],
    summary: "Take a Raft snapshot on the contacted node",
    examples: { "pgraft ctl raft snapshot": "Take one on this machine's node" },
    run: async (_call, session) => {
      const answer = await session.client.call("POST /v1/snapshot");
      await session.printSuccess(answer, "A snapshot is being taken");
    },
  }),
];

export const NODES_COMMANDS: readonly CliCommand[] = [
  {
    path: "ctl nodes",
    heading: "Operate",
    aliases: ["ctl node"],
    summary: "List, remove, stop and rebuild members",
    examples: { "pgraft ctl nodes list": "List the members" },
  },
  ctlCommand({
    path: "ctl nodes list",
    aliases: ["ctl nodes ls", "ctl show nodes", "ctl list-nodes", "ctl nodes show", "ctl nodes status"],
    summary: "List the members with their votes and their Raft and API addresses",
    about: ["With --json: the answer of /v1/nodes, and the members of /v1/cluster, which show PostgreSQL."],
    examples: {
      "pgraft ctl nodes list": "List them",
      "pgraft ctl nodes list --watch 1 --json": "A line of JSON every second",
    },
    options: { watch: WATCH_OPTION, wide: WIDE_OPTION },
    args: { node: optionalArgument(NODE_TYPE, "Only this node") },
    run: ({ options, args }, session) =>
      printOrWatch(session, options.watch, () => fetchNodeTable(session, options.wide, args.node)),
  }),
  ctlCommand({
    path: "ctl nodes add",
    aliases: ["ctl add-node", "ctl cluster add-node", "ctl replica add"],
    summary: "Add a member",
    about: [
      "To add a machine, see pgraft ctl join-token.",
      "A node that is started with cluster.join adds itself; this is for one that cannot. It " +
      "begins as a learner unless --role says otherwise.",
    ],
    examples: { "pgraft ctl nodes add 4 10.0.0.4:7400": "Add node 4" },
    options: {
      role: valueOption(
        choiceType("ROLE", ["voter", "witness", "learner"]),
        "The member's role: voter, witness or learner",
      ),
      expectedConfiguration: valueOption(
        wholeNumberType("INDEX", 0),
        "Only if the members are still those of this configuration_index",
      ),
    },
    args: {
      id: requiredArgument(NODE_ID_TYPE, "The number of the node"),
      address: requiredArgument(textType("HOST[:PORT]"), "Where peers reach it: its raft.advertise"),
      port: optionalArgument(wholeNumberType("PORT", 1, MAX_PORT), "The port, if the address has none"),
    },
    run: async ({ options, args }, session) => {
      const { role, expectedConfiguration } = options;
      const address = raftAddress(args.address, args.port);
      const body = await session.client.call("POST /v1/nodes", {
        body: {
          id: args.id,
          raft_address: address,
          ...role !== null && { role },
          ...expectedConfiguration !== null && { expected_configuration_index: expectedConfiguration },
        },
      });
      await session.printSuccess(body, `${session.nameOf(args.id)} at ${address} is a member`);
    },
  }),
  ctlCommand({
    path: "ctl nodes remove",
    aliases: ["ctl nodes rm", "ctl remove-node", "ctl cluster remove-node", "ctl replica remove"],
    summary: "Remove a member",
    about: [
      "Its key is revoked, and the cluster secret becomes invalid unless you supplied it.",
    ],
    examples: {
      "pgraft ctl nodes remove 4": "Remove node 4",
      "pgraft ctl nodes remove 4 --force": "Remove it although too few members would be left alive",
    },
    options: {
      force: flagOption("Remove it although too few members would be left alive, or writes would stop", { short: "f" }),
      ...CONFIRM_OPTIONS,
    },
    args: { id: NODE_ARGUMENT },
    run: async ({ options, args }, session) => {
      const { force, dryRun } = options;
      if (dryRun) await session.checkAction({ kind: "remove", node: args.id, force });
      const lines = [
        `${session.nameOf(args.id)} leaves for good: ` +
        "its PostgreSQL stops, and it can come back with an empty directory only.",
      ];
      if (!await session.mayProceed(options, lines)) return;
      const body = await session.client.call("DELETE /v1/nodes/:id", { id: args.id, force });
      const address = escapeLine(body.api ?? "its address");
      await session.printSuccess(body, [
        `${session.nameOf(args.id)} is no longer a member`,
        `${describePreviousSecret(body.secret_invalidated)}.`,
        `Drop ${address} from --api of every standalone router and script.`,
        "Its machine may still have the data, passwords, API tokens, backup credentials and the webhook's secret.",
        `${CA_NOT_REPLACED}.`,
      ]);
    },
  }),
  ctlCommand({
    path: "ctl nodes promote",
    summary: "Promote a learner to a voter",
    examples: { "pgraft ctl nodes promote 4": "Let node 4 vote, once it has caught up" },
    args: { id: NODE_ARGUMENT },
    run: async ({ args }, session) => {
      const body = await session.client.call("POST /v1/nodes/:id/promote", { id: args.id });
      await session.printSuccess(body, `${session.nameOf(args.id)} is a voter`);
    },
  }),
];
