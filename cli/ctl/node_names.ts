import { parsedValue, type ValueType } from "../../base/mod.ts";
import { CLUSTER_RESPONSE, NODES_RESPONSE } from "../../server/schemas/mod.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import { quoteInput } from "../options.ts";
import { wholeNumberType } from "../text_types.ts";
import type { CtlClient } from "./client.ts";

const MAX_NODE_ID = 1000;

/** A node ID, for arguments that cannot take a name. */
export const NODE_ID_TYPE: ValueType<number> = wholeNumberType(
  "ID",
  1,
  MAX_NODE_ID,
);

/** A member's name that is not yet resolved to its ID. */
export interface NodeName {
  readonly nodeName: string;
}

/** A member's ID or name. {@linkcode resolveNodeNames} resolves names before the command runs. */
export const NODE_TYPE: ValueType<number | NodeName> = {
  placeholder: "NODE",
  allowed: `${NODE_ID_TYPE.allowed}, or the name of a node`,
  offer: "nothing",
  parse: (text) =>
    /^\d*$/.test(text)
      ? NODE_ID_TYPE.parse(text)
      : parsedValue({ nodeName: text }),
};

/** Like {@linkcode NODE_TYPE}, for the target of a switchover, failover or transfer. */
export const TARGET_TYPE: ValueType<number | NodeName> = {
  ...NODE_TYPE,
  placeholder: "TARGET",
};

/** A command's values, with node names replaced by IDs. */
export type WithNodeIds<T> = {
  readonly [K in keyof T]: T[K] extends infer V
    ? V extends NodeName ? number : V
    : never;
};

function isNodeName(value: unknown): value is NodeName {
  return typeof value === "object" && value !== null && "nodeName" in value;
}

/**
 * Looks a member up by its name. Unless a member has that name, `primary` stands for the primary.
 *
 * @param client The API client.
 * @param name The name.
 * @returns The member's ID.
 * @throws {CommandFailure} When no member or more than one has that name.
 */
async function findNodeId(client: CtlClient, name: string): Promise<number> {
  const { nodes: members } = await client.get(NODES_RESPONSE, "/v1/nodes");
  const [found, ...more] = members.filter((one) => one.name === name);
  if (found !== undefined && more.length === 0) return found.id;
  if (found === undefined && name === "primary") {
    const { primary } = await client.get(CLUSTER_RESPONSE, "/v1/cluster");
    if (primary) return primary.id;
  }
  const names = members.map(({ id, name }) => `${quoteInput(name)} (${id})`);
  throw new CommandFailure(
    found === undefined
      ? `No node has the name ${quoteInput(name)}`
      : `More than one node has the name ${quoteInput(name)}: give its number`,
    EXIT.failure,
    [
      `The nodes are ${names.join(", ")}`,
      "A cluster is named with --cluster, not by an argument",
    ],
    "not_found",
  );
}

/**
 * Replaces node names with IDs.
 *
 * @param client The API client. It is used only if a value is a name.
 * @param values The parsed values.
 * @returns The values with IDs.
 * @throws {CommandFailure} When a name is not that of exactly one member.
 */
export async function resolveNodeNames<T extends object>(
  client: CtlClient,
  values: T,
): Promise<WithNodeIds<T>> {
  const numbered: Record<string, unknown> = {};
  for (const [key, value] of Object.entries(values)) {
    numbered[key] = isNodeName(value)
      ? await findNodeId(client, value.nodeName)
      : value;
  }
  return numbered as WithNodeIds<T>;
}
