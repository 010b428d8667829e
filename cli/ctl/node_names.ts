/**
 * Arguments that identify a node by its ID or its name. The API takes IDs, so the parser yields a placeholder for a
 * name, which is resolved once the client is connected.
 *
 * @module
 */
import { parsedValue, type ValueType } from "../../base/mod.ts";
import { CommandFailure, EXIT } from "../framework/failure.ts";
import { optionalArgument, requiredArgument } from "../framework/options.ts";
import { quoteInput } from "../framework/text.ts";
import { wholeNumberType } from "../framework/value_types.ts";
import type { CtlClient } from "./client.ts";

const MAX_NODE_ID = 1000;

/** A node ID, for arguments that cannot take a name. */
export const NODE_ID_TYPE: ValueType<number> = wholeNumberType("ID", 1, MAX_NODE_ID);

/** A member's ID or name. {@linkcode resolveNodeNames} resolves names before the command runs. */
export const NODE_TYPE: ValueType<number | NodeName> = {
  placeholder: "NODE",
  allowed: `${NODE_ID_TYPE.allowed}, or the name of a node`,
  parse: (text) => /^\d*$/.test(text) ? NODE_ID_TYPE.parse(text) : parsedValue({ nodeName: text }),
};

/** Like {@linkcode NODE_TYPE}, for the target of a switchover, failover or transfer. */
export const TARGET_TYPE: ValueType<number | NodeName> = { ...NODE_TYPE, placeholder: "TARGET" };

export const NODE_ARGUMENT = requiredArgument(NODE_TYPE, "The node's ID or name");
export const OPTIONAL_NODE_ARGUMENT = optionalArgument(NODE_TYPE, NODE_ARGUMENT.help);

/** A member's name that is not yet resolved to its ID. */
export interface NodeName {
  readonly nodeName: string;
}

/** A command's values, with node names replaced by IDs. */
export type Resolved<T> = { readonly [K in keyof T]: ResolvedValue<T[K]> };

/** Distributes over a union, so `NodeName | null` becomes `number | null`. */
type ResolvedValue<V> = V extends NodeName ? number : V;

/** Whether a parsed value is a name that still has to be resolved. */
function isNodeName(value: unknown): value is NodeName {
  return typeof value === "object" && value !== null && "nodeName" in value;
}

/**
 * Looks a member up by name; `primary` is an alias unless a member has that name.
 *
 * @throws {CommandFailure} When no member or more than one has that name.
 */
async function findNodeId(client: CtlClient, name: string): Promise<number> {
  const { nodes: members } = await client.call("GET /v1/nodes");
  const [match, ...duplicates] = members.filter((member) => member.name === name);
  if (match !== undefined && duplicates.length === 0) return match.id;
  if (match === undefined && name === "primary") {
    const { primary } = await client.cluster();
    if (primary) return primary.id;
  }

  const names = members.map(({ id, name }) => `${quoteInput(name)} (${id})`);
  throw new CommandFailure(
    match === undefined
      ? `Node ${quoteInput(name)} does not exist`
      : `Node name ${quoteInput(name)} is ambiguous; specify the node ID`,
    EXIT.failure,
    [`The nodes are ${names.join(", ")}`, "To select a cluster, use --cluster"],
    "not_found",
  );
}

/**
 * Replaces node names with IDs. Calls the API only if there is a name.
 *
 * @throws {CommandFailure} When a name is not that of exactly one member.
 */
export async function resolveNodeNames<T extends object>(client: CtlClient, values: T): Promise<Resolved<T>> {
  const resolved: Record<string, unknown> = {};
  for (const [key, value] of Object.entries(values)) {
    resolved[key] = isNodeName(value) ? await findNodeId(client, value.nodeName) : value;
  }
  return resolved as Resolved<T>;
}
