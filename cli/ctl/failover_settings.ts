import { CLUSTER_SETTINGS } from "../../server/config/mod.ts";
import { ALWAYS_WAIT_OPTION } from "./confirmation.ts";
import {
  CLUSTER_RESPONSE,
  EXPLAIN_RESPONSE,
  type MemberJson,
  PAUSE_RESPONSE,
  SYNC_MODE_RESPONSE,
  TAGS_RESPONSE,
} from "../../server/schemas/mod.ts";
import type { CliCommand } from "../command.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import {
  optionalArgument,
  quoteInput,
  requiredArgument,
  restArguments,
} from "../options.ts";
import { choiceType, textType } from "../text_types.ts";
import { currentAuthor, submitConfigChange } from "./config_changes.ts";
import { NODE_TYPE, type NodeName, resolveNodeNames } from "./node_names.ts";
import {
  ctlCommand,
  type CtlSession,
  printNote,
  printResult,
  printSuccess,
} from "./session.ts";

async function setPaused(
  session: CtlSession,
  paused: boolean,
): Promise<number> {
  const answer = await session.client.call(PAUSE_RESPONSE, {
    method: "POST",
    path: paused ? "/v1/pause" : "/v1/resume",
    body: {},
    // The request is idempotent.
    isIdempotent: true,
  });
  const text = paused
    ? "Paused: a primary that is lost is not replaced until pgraft ctl resume"
    : "Resumed";
  await printSuccess(session, answer, text);
  return EXIT.ok;
}

const PAUSE: CliCommand = ctlCommand({
  path: "ctl pause",
  summary: "Suspend failover: replace no primary, change no rule",
  about: [
    "A primary that is lost meanwhile is not replaced, and commits keep waiting for the same standbys. " +
    "Switchover and failover by command still work; standbys are still kept streaming.",
  ],
  examples: [{ line: "pgraft ctl pause", does: "Before work on the machines" }],
  options: { wait: ALWAYS_WAIT_OPTION },
  args: {},
  run: (_call, session) => setPaused(session, true),
});

const RESUME: CliCommand = ctlCommand({
  path: "ctl resume",
  summary: "Resume automatic failover after a pause",
  examples: [{ line: "pgraft ctl resume", does: "After work on the machines" }],
  options: { wait: ALWAYS_WAIT_OPTION },
  args: {},
  run: (_call, session) => setPaused(session, false),
});

const MODES = ["quorum", "strict", "off", "sync", "async"] as const;

async function showMode(session: CtlSession): Promise<number> {
  const answer = await session.client.get(EXPLAIN_RESPONSE, "/v1/explain");
  const { mode } = answer;
  await printResult(session, { mode }, mode);
  return EXIT.ok;
}

const MODE: CliCommand = ctlCommand({
  path: "ctl mode",
  aliases: ["ctl replication set-mode", "ctl set replication-mode"],
  summary:
    "Show or set how many standbys must flush a commit before it is acknowledged",
  about: [
    [
      "quorum  Half of the other members with PostgreSQL, rounded so that the primary and they are",
      "        a majority. Of two, one may go on alone when the other is lost; it is then degraded",
      "strict  Like quorum, but commits wait if no standby is available",
      "off     No standby: a failover may lose the latest acknowledged commits",
    ].join("\n"),
    "The synchronous_mode of the configuration files applies only at bootstrap. A change is a version " +
    "of the configuration (pgraft ctl config history).",
  ],
  examples: [
    { line: "pgraft ctl mode", does: "Show it" },
    {
      line: "pgraft ctl mode strict",
      does: "Block commits while no standby is available",
    },
  ],
  options: {},
  args: {
    mode: optionalArgument(
      choiceType("MODE", MODES),
      "quorum (or sync), strict, or off (or async)",
    ),
  },
  run: async ({ args: { mode: word } }, session) => {
    if (word === null) return await showMode(session);
    const mode = word === "sync" ? "quorum" : word === "async" ? "off" : word;
    const answer = await session.client.call(SYNC_MODE_RESPONSE, {
      method: "PUT",
      path: "/v1/synchronous-mode",
      body: { mode, author: currentAuthor(session) },
      isIdempotent: true,
    });
    await printSuccess(session, answer, `The mode is ${mode}`);
    if (mode === "off") {
      await printNote(
        session,
        "In mode off a failover may lose acknowledged commits",
      );
    }
    return EXIT.ok;
  },
});

const SET_LAG: CliCommand = ctlCommand({
  path: "ctl replication set-lag",
  aliases: ["ctl set lag-threshold"],
  summary:
    "Set how far behind a standby may be and still take over in mode off",
  examples: [{
    line: "pgraft ctl replication set-lag 16MB",
    does: "Lose at most about 16 MB in a failover",
  }],
  options: {},
  args: {
    size: requiredArgument(textType("SIZE"), "Bytes, or a size with a unit"),
  },
  run: ({ args: { size } }, session) =>
    submitConfigChange(session, "/v1/config", {
      cluster: { [CLUSTER_SETTINGS.maximumLagBytes.key]: size },
    }, { comment: null, expect: null }),
});

const FLAGS: ReadonlySet<string> = new Set([
  "nofailover",
  "noloadbalance",
  "nosync",
  "clonefrom",
]);
const CASCADE = "cascade_from";
const PRIORITY = "failover_priority";
const MAX_PRIORITY = 1000;
const BOOLEAN_WORDS: ReadonlyMap<string, boolean> = new Map([
  ["true", true],
  ["yes", true],
  ["on", true],
  ["false", false],
  ["no", false],
  ["off", false],
]);

function badTag(text: string): CommandFailure {
  return new CommandFailure(
    `${quoteInput(text)} is not a valid tag; write KEY=VALUE`,
    EXIT.usage,
    [
      `${[...FLAGS].join(", ")}: true or false`,
      `${PRIORITY}: 0 to ${MAX_PRIORITY}`,
      `${CASCADE}: the number or name of a node, or none`,
    ],
  );
}

/** `nofailover` alone means true. */
function readTag(
  text: string,
): readonly [string, boolean | number | NodeName | null] {
  const [key = "", value = "true", ...more] = text.split("=");
  if (more.length === 0 && FLAGS.has(key)) {
    const truth = BOOLEAN_WORDS.get(value);
    if (truth !== undefined) return [key, truth];
  }
  const isPriority = key === PRIORITY && /^\d{1,4}$/.test(value) &&
    Number(value) <= MAX_PRIORITY;
  if (more.length === 0 && isPriority) return [key, Number(value)];
  if (more.length === 0 && key === CASCADE) {
    if (value === "none") return [key, null];
    const node = NODE_TYPE.parse(value);
    if (node.ok) return [key, node.value];
  }
  throw badTag(text);
}

function tagsText(node: number, tags: MemberJson["tags"]): string {
  const words = Object.entries(tags).map(([key, value]) =>
    `${key}=${value ?? "none"}`
  );
  return `Node ${node}: ${words.join(" ")}`;
}

async function showTags(session: CtlSession, node: number): Promise<number> {
  const cluster = await session.client.get(CLUSTER_RESPONSE, "/v1/cluster");
  const member = cluster.members.find((one) => one.id === node);
  const tags = member?.tags ?? {};
  if (Object.keys(tags).length === 0) {
    throw new CommandFailure(
      `Node ${node} is not a member with PostgreSQL`,
      EXIT.failure,
      ["pgraft ctl status shows which members are there"],
    );
  }
  await printResult(session, { id: node, tags }, tagsText(node, tags));
  return EXIT.ok;
}

const TAGS: CliCommand = ctlCommand({
  path: "ctl tags",
  summary: "Show or set what a node with PostgreSQL may be used for",
  about: [
    [
      "nofailover         Is never promoted, but still confirms commits and serves WAL",
      "noloadbalance      Gets no readers from the routers",
      "nosync             Is never a synchronous standby",
      "clonefrom          While it streams, others copy from it rather than from the primary",
      "cascade_from       The standby to stream from; the node is then not a synchronous standby",
      "failover_priority  0 to 1000, default 100: among nodes with the same data the highest wins",
    ].join("\n"),
    "Tags that are not named stay as they are.",
  ],
  examples: [
    { line: "pgraft ctl tags 3", does: "Show the tags of node 3" },
    {
      line: "pgraft ctl tags 3 nofailover=true",
      does: "Node 3 shall never be the primary",
    },
    {
      line: "pgraft ctl tags 2 failover_priority=200 clonefrom=false",
      does: "Prefer node 2, and copy from others",
    },
  ],
  options: {},
  args: {
    node: requiredArgument(NODE_TYPE, "The node's ID or name"),
    tags: restArguments("KEY=VALUE", "Tags to set; else they are shown"),
  },
  run: async ({ args: { node, tags } }, session) => {
    if (tags.length === 0) return await showTags(session, node);
    const given = Object.fromEntries(tags.map(readTag));
    const answer = await session.client.call(TAGS_RESPONSE, {
      method: "PUT",
      path: `/v1/nodes/${node}/tags`,
      body: await resolveNodeNames(session.client, given),
      isIdempotent: true,
    });
    await printSuccess(
      session,
      answer,
      tagsText(node, answer.tags),
    );
    return EXIT.ok;
  },
});

/** The commands that configure failover. */
export const FAILOVER_SETTING_COMMANDS: readonly CliCommand[] = [
  PAUSE,
  RESUME,
  MODE,
  SET_LAG,
  TAGS,
];
