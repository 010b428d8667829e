/**
 * `ctl node tags`. Tags restrict what a database node is used for, such as promotion or read-only sessions.
 *
 * @module
 */
import { BOOLEAN_TYPE } from "../../../server/platform/config/sections/value_types.ts";
import type { MemberJson } from "../../../server/status/schemas.ts";
import type { CliCommand, Outcome } from "../../framework/command.ts";
import { type CommandFailure, usageFailure } from "../../framework/failure.ts";
import { restArguments } from "../../framework/options.ts";
import { quoteInput } from "../../framework/text.ts";
import { ctlCommand } from "../command.ts";
import { notADatabaseNode } from "../members.ts";
import { NODE_ARGUMENT, NODE_TYPE, type NodeName, resolveNodeNames } from "../node_names.ts";
import { ALLOW_DOWNTIME_OPTION } from "../options.ts";
import type { CtlSession } from "../session.ts";

const CASCADE = "cascade_from";
const PRIORITY = "failover_priority";
const MAX_PRIORITY = 1000;

const BOOLEAN_TAGS: ReadonlySet<string> = new Set(["nofailover", "noloadbalance", "nosync", "clonefrom"]);

function invalidTag(text: string): CommandFailure {
  return usageFailure(
    `Invalid tag ${quoteInput(text)}; expected KEY=VALUE`,
    `${[...BOOLEAN_TAGS].join(", ")}: true or false`,
    `${PRIORITY}: 0 to ${MAX_PRIORITY}`,
    `${CASCADE}: the ID or name of a node, or none`,
  );
}

/** Parses `KEY=VALUE` into an object entry. A key without a value means true. */
function parseTag(text: string): readonly [string, boolean | number | NodeName | null] {
  const [key = "", value = "true", ...excess] = text.split("=");
  if (excess.length > 0) throw invalidTag(text);

  const flag = BOOLEAN_TYPE.parse(value);
  if (BOOLEAN_TAGS.has(key) && flag.ok) return [key, flag.value];

  const isPriority = key === PRIORITY && /^\d{1,4}$/.test(value) && Number(value) <= MAX_PRIORITY;
  if (isPriority) return [key, Number(value)];

  if (key === CASCADE) {
    if (value === "none") return [key, null];
    const node = NODE_TYPE.parse(value);
    if (node.ok) return [key, node.value];
  }
  throw invalidTag(text);
}

function tagsText(session: CtlSession, node: number, tags: MemberJson["tags"]): string {
  const assignments = Object.entries(tags).map(([key, value]) => `${key}=${value ?? "none"}`);
  return `${session.nameOf(node)}: ${assignments.join(" ")}`;
}

async function showTags(session: CtlSession, node: number): Outcome {
  const cluster = await session.client.cluster();
  const member = cluster.members.find((candidate) => candidate.id === node);
  const tags = member?.tags ?? {};
  // A member with PostgreSQL reports every tag, including those with default values.
  if (Object.keys(tags).length === 0) throw notADatabaseNode(node);
  await session.print({ id: node, tags }, tagsText(session, node, tags));
}

export const TAGS_COMMAND: CliCommand = ctlCommand({
  path: "ctl node tags",
  summary: "Show or set a database node's failover and replication tags",
  about: [
    [
      "nofailover         Is never promoted, but still confirms commits and serves WAL",
      "noloadbalance      Receives no read-only sessions from the routers",
      "nosync             Is never a synchronous standby",
      "clonefrom          Is preferred to the primary as a clone source, while streaming",
      "cascade_from       The standby to stream from; the node is then not a synchronous standby",
      "failover_priority  0 to 1000, default 100: among nodes with the same data the highest wins",
    ].join("\n"),
    "Omitted tags are unchanged.",
  ],
  examples: {
    "pgraft ctl node tags 3": "Show the tags of node 3",
    "pgraft ctl node tags 3 nofailover=true": "Never promote node 3",
    "pgraft ctl node tags 2 failover_priority=200 clonefrom=false":
      "Prefer node 2 for failover, but not as a clone source",
  },
  options: { allowDowntime: ALLOW_DOWNTIME_OPTION },
  args: { node: NODE_ARGUMENT, tags: restArguments("KEY=VALUE", "The tags to set; omit to show the current tags") },
  run: async ({ options, args }, session) => {
    const { node, tags } = args;
    if (tags.length === 0) return await showTags(session, node);

    const body = await resolveNodeNames(session.client, Object.fromEntries(tags.map(parseTag)));
    const response = await session.client.call("PUT /v1/nodes/:id/tags", {
      id: node,
      body: options.allowDowntime ? { ...body, allow_downtime: true } : body,
    });
    await session.printSuccess(response, tagsText(session, node, response.tags));
  },
});
