import { CommandFailure, EXIT } from "../exit_codes.ts";
import { quote } from "../options.ts";
import { type TextType, wholeNumberType } from "../text_types.ts";
import type { Client } from "./client.ts";
import { numberAt, shape, shapesAt, textAt } from "./json_fields.ts";

const MAX_NODE_ID = 1000;

/** A node ID, for arguments that cannot take a name. */
export const NODE_ID_TYPE: TextType<number> = wholeNumberType(
  "ID",
  1,
  MAX_NODE_ID,
);

/** A member's name that is not yet resolved to its ID. */
export interface NodeName {
  readonly nodeName: string;
}

/** A member's ID or name. {@linkcode withNumbers} resolves names before the command runs. */
export const NODE_TYPE: TextType<number | NodeName> = {
  placeholder: "NODE",
  allowed: `${NODE_ID_TYPE.allowed}, or the name of a node`,
  offer: "nothing",
  parse: (text) =>
    /^\d*$/.test(text) ? NODE_ID_TYPE.parse(text) : { nodeName: text },
};

/** Like {@linkcode NODE_TYPE}, for the target of a switchover, failover or transfer. */
export const TARGET_TYPE: TextType<number | NodeName> = {
  ...NODE_TYPE,
  placeholder: "TARGET",
};

/** A command's values, with node names replaced by IDs. */
export type Numbered<T> = {
  readonly [K in keyof T]: T[K] extends infer V
    ? V extends NodeName ? number : V
    : never;
};

function isNodeName(value: unknown): value is NodeName {
  return typeof value === "object" && value !== null && "nodeName" in value;
}

/**
 * Looks a member up by its name.
 *
 * @param client The API client.
 * @param name The name.
 * @returns The member's ID.
 * @throws {CommandFailure} When no member or more than one has that name.
 */
async function lookUp(client: Client, name: string): Promise<number> {
  const answer = await client.call({
    method: "GET",
    path: "/v1/nodes",
    happensOnce: true,
  });
  const members = shapesAt(shape(answer), "nodes").flatMap((node) => {
    const id = numberAt(node, "id");
    return id === null ? [] : [{ id, name: textAt(node, "name") ?? "" }];
  });
  const [found, ...more] = members.filter((one) => one.name === name);
  if (found !== undefined && more.length === 0) return found.id;
  const names = members.map(({ id, name }) => `${quote(name)} (${id})`);
  throw new CommandFailure(
    found === undefined
      ? `No node has the name ${quote(name)}`
      : `More than one node has the name ${quote(name)}: give its number`,
    EXIT.failure,
    [`The nodes are ${names.join(", ")}`],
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
export async function withNumbers<T extends object>(
  client: Client,
  values: T,
): Promise<Numbered<T>> {
  const numbered: Record<string, unknown> = {};
  for (const [key, value] of Object.entries(values)) {
    numbered[key] = isNodeName(value)
      ? await lookUp(client, value.nodeName)
      : value;
  }
  return numbered as Numbered<T>;
}
