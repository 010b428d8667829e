/**
 * Describes the routes in OpenAPI 3.1. A lazy import would fail: after the node has dropped root, it may not be able to
 * read the npm package.
 *
 * @module
 */
import { toJsonSchema } from "@valibot/to-json-schema";
import * as v from "valibot";
import type { BodySchema, JsonSchema, ResponseSpecs } from "./contract.ts";
import { PROBLEM_STATUS } from "./problem.ts";
import { jsonResponse, type Route, type RouteResponse } from "./route.ts";
import { PROBLEM_RESPONSE } from "./schemas.ts";

const ANY_JSON: ResponseSpecs = { 200: { summary: "Done", schema: {} } };

function isValibot(schema: BodySchema): schema is v.GenericSchema {
  return "~run" in schema;
}

/** The JSON Schema of what a schema accepts. */
export function jsonSchemaOf(schema: BodySchema): JsonSchema {
  if (!isValibot(schema)) return schema;
  const converted = toJsonSchema(schema, {
    target: "draft-2020-12",
    // Leave out the keywords that say nothing new, and write all alternatives in one way.
    overrideSchema: ({ jsonSchema: { oneOf, propertyNames: _, ...kept } }) => {
      if (kept.enum) delete kept.type;
      if (kept.required?.length === 0) delete kept.required;
      return oneOf ? { anyOf: oneOf } : kept;
    },
  });
  delete converted.$schema;
  return { ...converted };
}

/** `routes` is the table that also routes and validates. */
export function openapiOf(version: string, routes: readonly Route[]): JsonSchema {
  const paths: Record<string, Record<string, JsonSchema>> = {};
  for (const route of routes) {
    // OpenAPI path parameters cannot contain slashes, so `:key*` becomes a parameter with escaped slashes.
    const operations = paths[route.path.replaceAll(/:(\w+)\*?/g, "{$1}")] ??= {};
    operations[route.method.toLowerCase()] = operationOf(route);
  }
  const { entries } = PROBLEM_RESPONSE;
  const code = v.union([v.picklist(Object.keys(PROBLEM_STATUS)), entries.status]);
  return {
    openapi: "3.1.0",
    info: {
      title: "pgraft",
      version,
      description: "A node of a pgraft cluster. docs/reference/api.md says what the routes are for.",
    },
    paths,
    components: {
      securitySchemes: { token: { type: "http", scheme: "bearer" } },
      schemas: { problem: jsonSchemaOf(v.object({ ...entries, code })) },
      responses: {
        problem: {
          description: "A problem (RFC 9457)",
          content: contentOf({ $ref: "#/components/schemas/problem" }, "application/problem+json"),
        },
      },
    },
  };
}

function contentOf(schema: BodySchema | null, type = "application/json"): JsonSchema {
  return { [type]: { schema: jsonSchemaOf(schema ?? { type: "string" }) } };
}

function operationOf(
  { method, path, summary, access, params, query = {}, body, answers = ANY_JSON }: Route,
): JsonSchema {
  const parameters = [
    ...path.matchAll(/:(\w+)/g).map(([, name = ""]) => ({
      name,
      in: "path",
      required: true,
      description: params?.[name]?.summary ?? name,
      schema: params?.[name]?.schema ?? { type: "string" },
    })),
    ...Object.entries(query).map(([name, { required, summary, schema }]) => ({
      name,
      in: "query",
      required,
      description: summary,
      schema,
    })),
  ];
  const responses = Object.entries(answers)
    .map((
      [status, { summary, schema, contentType }],
    ) => [status, { description: summary, content: contentOf(schema, contentType) }]);
  return {
    operationId: [method.toLowerCase(), ...path.match(/\w+/g) ?? []].join("_"),
    summary,
    security: access === "open" ? [] : [{ token: [] }],
    ...parameters.length > 0 && { parameters },
    requestBody: body && { required: !v.is(body, {}), content: contentOf(body) },
    responses: { ...Object.fromEntries(responses), default: { $ref: "#/components/responses/problem" } },
  };
}

/** The route that describes all others, and itself. */
export function openapiRoute(version: string, others: readonly Route[]): Route {
  let response: RouteResponse | null = null;
  const route: Route = {
    method: "GET",
    path: "/openapi.json",
    access: "read",
    summary: "All routes in OpenAPI 3.1",
    answers: { 200: { summary: "The description", schema: { type: "object" } } },
    handle: () => {
      return response ??= jsonResponse(openapiOf(version, [...others, route]));
    },
  };
  return route;
}
