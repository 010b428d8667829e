import type * as v from "valibot";
import type { JsonOf } from "../../../../server/platform/http/contract.ts";
import { jsonSchemaOf } from "../../../../server/platform/http/openapi.ts";
import type { Route } from "../../../../server/platform/http/route.ts";
import { idleNode } from "../node_kit.ts";

/** The keywords of JSON Schema that describe a structure. */
export interface SchemaNode {
  readonly type?: string;
  readonly description?: string;
  readonly default?: unknown;
  readonly const?: unknown;
  readonly enum?: readonly unknown[];
  readonly anyOf?: readonly SchemaNode[];
  readonly items?: SchemaNode;
  readonly properties?: Readonly<Record<string, SchemaNode>>;
  readonly additionalProperties?: SchemaNode | false;
  readonly required?: readonly string[];
}

/** The route table. Its node is not started. */
export const API_ROUTE_TABLE: readonly Route[] = (await idleNode()).routes;

/** Finds the route of a request. The path may have a query. */
export function routeOfRequest(method: string, path: string): Route | undefined {
  return API_ROUTE_TABLE.find((route) => {
    const pattern = route.path.replace(/:\w+\*/, ".+").replace(/:\w+/, "[^/]+");
    return route.method === method && new RegExp(`^${pattern}(\\?|$)`).test(path);
  });
}

const EMPTY: Readonly<Record<string, unknown>> = {
  string: "",
  integer: 0,
  number: 0,
  boolean: false,
  array: [],
  object: {},
};

/** Adds an empty value for each required field that is missing, so that a test names only the fields it is about. */
export function withRequiredFields(
  schema: SchemaNode,
  value: unknown = schema.enum?.[0] ?? EMPTY[schema.type ?? ""] ?? null,
): unknown {
  if (typeof value !== "object" || value === null) return value;
  const { items = {}, properties = {}, required = [] } = schema.anyOf?.[0] ?? schema;
  if (Array.isArray(value)) {
    return value.map((one) => withRequiredFields(items, one));
  }
  const filled: Record<string, unknown> = { ...value };
  for (const [name, field] of Object.entries(properties)) {
    if (name in filled || required.includes(name)) {
      filled[name] = withRequiredFields(field, filled[name]);
    }
  }
  return filled;
}

/** Completes a partial response. */
export function sampleOf<S extends v.GenericSchema>(schema: S, fields: object): JsonOf<S> {
  return withRequiredFields(jsonSchemaOf(schema), fields) as JsonOf<S>;
}
