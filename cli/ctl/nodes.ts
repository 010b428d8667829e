import { formatHostPort, parseHost, parseHostPort } from "../../base/mod.ts";
import {
  CLUSTER_RESPONSE,
  type ClusterJson,
  KEY_RENEWED_RESPONSE,
  type MemberJson,
  NODE_ADDED_RESPONSE,
  NODE_PROMOTED_RESPONSE,
  NODE_REMOVED_RESPONSE,
  type NodeJson,
  NODES_RESPONSE,
} from "../../server/schemas/mod.ts";
import { type CliCommand, type CommandGroup, defineGroup } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import {
  flagOption,
  optionalArgument,
  requiredArgument,
  valueOption,
} from "../options.ts";
import { choiceType, textType, wholeNumberType } from "../text_types.ts";
import { CONFIRM_OPTIONS, mayProceed } from "./confirmation.ts";
import { NODE_ID_TYPE, NODE_TYPE } from "./node_names.ts";
import {
  hasPostgres,
  POSTGRES_COLUMNS,
  postgresCells,
  stateCell,
} from "./postgres.ts";
import { ctlCommand, type CtlSession, printSuccess } from "./session.ts";
import { formatElapsed } from "./status.ts";
import {
  formatCell,
  type TableCell,
  tableLinesWithout,
  WIDE_OPTION,
} from "./table.ts";
import { printOrWatch, WATCH_OPTION, type WatchOutput } from "./watch.ts";

const MAX_PORT = 65535;

const COLUMNS = [
  "ID",
  "NAME",
  "ROLE",
  "LEADER",
  "RAFT ADDRESS",
  "API",
  "MATCH",
  "ACTIVE",
  "LAST CONTACT",
];

/** Additional columns, shown if any member has PostgreSQL. */
const MORE_COLUMNS = ["POSTGRESQL", "STATE", "ADDRESS", ...POSTGRES_COLUMNS];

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

function moreCells(
  cluster: ClusterJson,
  member: MemberJson | undefined,
): TableCell[] {
  if (!member || !hasPostgres(member)) return MORE_COLUMNS.map(() => "-");
  const { host = "", port } = member;
  return [
    member.role,
    stateCell(member),
    port === undefined ? "-" : formatHostPort({ host, port }),
    ...postgresCells(cluster, member),
  ];
}

/** The output of `pgraft ctl nodes list`, for all members or the one with the ID `only`. */
export async function fetchNodeTable(
  { client, paint }: CtlSession,
  isWide = false,
  only: number | null = null,
): Promise<WatchOutput> {
  const all = await client.get(NODES_RESPONSE, "/v1/nodes");
  const nodes = all.nodes.filter(({ id }) => id === (only ?? id));
  if (only !== null && nodes.length === 0) {
    throw new CommandFailure(
      `Node ${only} is no member of the cluster`,
      EXIT.failure,
      ["pgraft ctl nodes list shows the members"],
      "not_found",
    );
  }
  const cluster = await client.get(CLUSTER_RESPONSE, "/v1/cluster");
  const members = cluster.members.filter(({ id }) => id === (only ?? id));
  const isShown = isWide && members.some(hasPostgres);
  const rows = nodes.map((node) => {
    const member = members.find((one) => one.id === node.id);
    return [
      ...raftCells(node),
      ...(isShown ? moreCells(cluster, member) : []),
    ];
  });
  const columns = [...COLUMNS, ...(isShown ? MORE_COLUMNS : [])];
  const text = tableLinesWithout(
    isWide ? [] : ["MATCH", "LAST CONTACT"],
    columns,
    rows,
    paint,
  ).join("\n");
  return { body: { ...all, nodes, members }, text, exitCode: EXIT.ok };
}

const LIST: CliCommand = ctlCommand({
  path: "ctl nodes list",
  aliases: [
    "ctl nodes ls",
    "ctl show nodes",
    "ctl list-nodes",
    "ctl nodes show",
    "ctl nodes status",
  ],
  summary: "List the members with their addresses and replication progress",
  about: [
    "With --json: the answer of /v1/nodes, and the members of /v1/cluster, which show PostgreSQL.",
  ],
  examples: [
    { line: "pgraft ctl nodes list", does: "List them" },
    {
      line: "pgraft ctl nodes list --watch 1 --json",
      does: "A line of JSON every second",
    },
  ],
  options: { watch: WATCH_OPTION, wide: WIDE_OPTION },
  args: { node: optionalArgument(NODE_TYPE, "Only this node") },
  run: ({ options, args }, session) =>
    printOrWatch(
      session,
      options.watch,
      () => fetchNodeTable(session, options.wide, args.node),
    ),
});

/** `HOST:PORT`, or the host and the port as two words. */
function raftAddress(address: string, port: number | null): string {
  const host = parseHost(address);
  const place = port === null
    ? parseHostPort(address)
    : host === null
    ? null
    : { host, port };
  if (place !== null) return formatHostPort(place);
  throw new CommandFailure(
    `"${address}" is not a valid node address; write HOST:PORT, such as 10.0.0.4:7400`,
    EXIT.usage,
  );
}

const ADD: CliCommand = ctlCommand({
  path: "ctl nodes add",
  aliases: ["ctl add-node", "ctl cluster add-node", "ctl replica add"],
  summary: "Add a member",
  about: [
    "To add a machine, see pgraft ctl join-token.",
    "A node that is started with cluster.join adds itself; this is for one that cannot. It " +
    "begins as a learner unless --role says otherwise.",
  ],
  examples: [{
    line: "pgraft ctl nodes add 4 10.0.0.4:7400",
    does: "Add node 4",
  }],
  options: {
    role: valueOption(choiceType("ROLE", ["voter", "witness", "learner"]), {
      help: "The member's role: voter, witness or learner",
    }),
    expectedConfiguration: valueOption(wholeNumberType("INDEX", 0), {
      help: "Only if the members are still those of this configuration_index",
    }),
  },
  args: {
    id: requiredArgument(NODE_ID_TYPE, "The number of the node"),
    address: requiredArgument(
      textType("HOST[:PORT]"),
      "Where peers reach it: its raft.advertise",
    ),
    port: optionalArgument(
      wholeNumberType("PORT", 1, MAX_PORT),
      "The port, if the address has none",
    ),
  },
  run: async ({ options, args }, session) => {
    const { role, expectedConfiguration } = options;
    const address = raftAddress(args.address, args.port);
    const body = await session.client.call(NODE_ADDED_RESPONSE, {
      method: "POST",
      path: "/v1/nodes",
      body: {
        id: args.id,
        raft_address: address,
        ...(role === null ? {} : { role }),
        ...(expectedConfiguration === null
          ? {}
          : { expected_configuration_index: expectedConfiguration }),
      },
      isIdempotent: false,
    });
    await printSuccess(
      session,
      body,
      `Node ${args.id} at ${address} is a member`,
    );
    return EXIT.ok;
  },
});

const REMOVE: CliCommand = ctlCommand({
  path: "ctl nodes remove",
  aliases: [
    "ctl nodes rm",
    "ctl remove-node",
    "ctl cluster remove-node",
    "ctl replica remove",
    "ctl remove",
  ],
  summary: "Remove a member",
  about: [
    "Its key is revoked, and the cluster's secret is rotated. The command lists what its machine still knows, and what to change.",
  ],
  examples: [
    { line: "pgraft ctl nodes remove 4", does: "Remove node 4" },
    {
      line: "pgraft ctl nodes remove 4 --force",
      does: "Remove it although too few members would be left alive",
    },
  ],
  options: {
    force: flagOption({
      short: "f",
      help: "Remove it although too few members would be left alive",
    }),
    keepSecret: flagOption({
      help: "Keep the cluster's secret, although the removed node knows it",
    }),
    ...CONFIRM_OPTIONS,
  },
  args: { id: requiredArgument(NODE_TYPE, "The node's ID or name") },
  run: async ({ options, args }, session) => {
    const { force, keepSecret, dryRun } = options;
    if (dryRun) await fetchNodeTable(session, false, args.id);
    const lines = [
      `Node ${args.id} leaves for good: its PostgreSQL stops, and it can come back with an empty directory only.`,
    ];
    if (!await mayProceed(session, options, lines)) return EXIT.ok;
    const query = new URLSearchParams({
      ...(force ? { force: "true" } : {}),
      ...(keepSecret ? { keep_secret: "true" } : {}),
    });
    const path = `/v1/nodes/${args.id}`;
    const body = await session.client.call(NODE_REMOVED_RESPONSE, {
      method: "DELETE",
      path: query.size === 0 ? path : `${path}?${query}`,
      isIdempotent: false,
    });
    const rest = keepSecret
      ? ""
      : ". Nodes that join need the new secret: pgraft ctl secret show";
    await printSuccess(
      session,
      body,
      [
        `Node ${args.id} is no longer a member${rest}`,
        "",
        "If you do not trust its machine, there is more to do:",
        ...body.still_known.map(({ what, change }) =>
          `- ${what}.\n  ${change}.`
        ),
      ].join("\n"),
    );
    return EXIT.ok;
  },
});

const PROMOTE: CliCommand = ctlCommand({
  path: "ctl nodes promote",
  summary: "Promote a learner to a voter",
  examples: [{
    line: "pgraft ctl nodes promote 4",
    does: "Let node 4 vote, once it has caught up",
  }],
  options: {},
  args: { id: requiredArgument(NODE_TYPE, "The node's ID or name") },
  run: async ({ args }, session) => {
    const body = await session.client.call(NODE_PROMOTED_RESPONSE, {
      method: "POST",
      path: `/v1/nodes/${args.id}/promote`,
      body: {},
      isIdempotent: false,
    });
    await printSuccess(session, body, `Node ${args.id} is a voter`);
    return EXIT.ok;
  },
});

const ROTATE_KEY: CliCommand = ctlCommand({
  path: "ctl nodes rotate-key",
  summary: "Rotate the keys with which members authenticate",
  about: [
    "Use this if a key may have leaked. Each member has its own key; " +
    "no connection ends and no write waits.",
  ],
  examples: [
    { line: "pgraft ctl nodes rotate-key 2", does: "Give node 2 a new key" },
    {
      line: "pgraft ctl nodes rotate-key",
      does: "Give all members new ones, one after the other",
    },
  ],
  options: {},
  args: {
    id: optionalArgument(
      NODE_TYPE,
      "The node's ID or name; by default all nodes",
    ),
  },
  run: async ({ args }, session) => {
    const { client } = session;
    const ids = args.id === null
      ? (await client.get(NODES_RESPONSE, "/v1/nodes")).nodes.map(({ id }) =>
        id
      )
      : [args.id];
    for (const id of ids) {
      const body = await client.call(KEY_RENEWED_RESPONSE, {
        method: "POST",
        path: `/v1/nodes/${id}/key`,
        body: {},
        isIdempotent: false,
      });
      await printSuccess(session, body, `Node ${id} has a new key`);
    }
    return EXIT.ok;
  },
});

/** `pgraft ctl nodes`. */
export const NODES_COMMANDS: readonly (CliCommand | CommandGroup)[] = [
  defineGroup({
    path: "ctl nodes",
    aliases: ["ctl node"],
    summary: "List, add, remove and promote members, and change their keys",
    examples: [{ line: "pgraft ctl nodes list", does: "List the members" }],
    options: {},
  }),
  LIST,
  ADD,
  REMOVE,
  PROMOTE,
  ROTATE_KEY,
];
