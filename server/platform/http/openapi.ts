/**
 * Generates the OpenAPI 3.1 document from the routes that the node serves.
 *
 * The schema converter is imported eagerly: after dropping root privileges, the node may be unable to read the npm
 * package.
 *
 * @module
 */
import { toJsonSchema } from "@valibot/to-json-schema";
import * as v from "valibot";
import type { BodySchema, JsonSchema, ResponseSpecs } from "./contract.ts";
import { PROBLEM_STATUS } from "./problem.ts";
import { jsonResponse, type Route, type RouteResponse } from "./route.ts";
import { PROBLEM_RESPONSE } from "./schemas.ts";

/** The responses of a route that declares none. */
const ANY_JSON: ResponseSpecs = { 200: { summary: "Done", schema: {} } };

/** Every valibot schema has the internal method `~run`, which is not a keyword of JSON Schema. */
function isValibot(schema: BodySchema): schema is v.GenericSchema {
  return "~run" in schema;
}

/** The JSON Schema of what a schema accepts. */
export function jsonSchemaOf(schema: BodySchema): JsonSchema {
  if (!isValibot(schema)) return schema;
  const converted = toJsonSchema(schema, {
    target: "draft-2020-12",
    // Leave out the keywords that say nothing new, and write all alternatives in one way.
    overrideSchema: ({ jsonSchema }) => {
      const { oneOf, ...kept } = jsonSchema;
      delete kept.propertyNames;
      if (kept.enum) delete kept.type;
      if (kept.required?.length === 0) delete kept.required;
      return oneOf ? { anyOf: oneOf } : kept;
    },
  });
  delete converted.$schema;
  return { ...converted };
}

/** Builds the OpenAPI document for a list of routes. */
export function openapiOf(version: string, routes: readonly Route[]): JsonSchema {
  const paths: Record<string, Record<string, JsonSchema>> = {};
  for (const route of routes) {
    // OpenAPI path parameters cannot contain slashes, so `:key*` becomes a parameter with escaped slashes.
    const path = route.path.replaceAll(/:(\w+)\*?/g, "{$1}");
    paths[path] ??= {};
    paths[path][route.method.toLowerCase()] = operationOf(route);
  }

  const { entries } = PROBLEM_RESPONSE;
  const code = v.union([v.picklist(Object.keys(PROBLEM_STATUS)), entries.status]);
  return {
    openapi: "3.1.0",
    info: {
      title: "pgraft",
      version,
      description: "The HTTP API of a pgraft node. See docs/reference/http-api.md for details.",
    },
    paths,
    components: {
      securitySchemes: { token: { type: "http", scheme: "bearer" } },
      schemas: { problem: jsonSchemaOf(v.object({ ...entries, code })) },
      responses: {
        problem: {
          description: "An error (RFC 9457)",
          content: contentOf({ $ref: "#/components/schemas/problem" }, "application/problem+json"),
        },
      },
    },
  };
}

/** An OpenAPI `content` map. A null schema stands for a body that is not JSON, and is described as a string. */
function contentOf(schema: BodySchema | null, type = "application/json"): JsonSchema {
  return { [type]: { schema: jsonSchemaOf(schema ?? { type: "string" }) } };
}

function parametersOf({ path, params, query = {} }: Route): JsonSchema[] {
  const inPath = path.matchAll(/:(\w+)/g).map(([, name = ""]) => ({
    name,
    in: "path",
    required: true,
    description: params?.[name]?.summary ?? name,
    schema: params?.[name]?.schema ?? { type: "string" },
  }));
  const inQuery = Object.entries(query).map(([name, { required, summary, schema }]) => ({
    name,
    in: "query",
    required,
    description: summary,
    schema,
  }));
  return [...inPath, ...inQuery];
}

function operationOf(route: Route): JsonSchema {
  const { method, path, summary, access, body, answers = ANY_JSON } = route;
  const pathWords = path.match(/\w+/g) ?? [];
  const operation: Record<string, unknown> = {
    operationId: [method.toLowerCase(), ...pathWords].join("_"),
    summary,
    security: access === "open" ? [] : [{ token: [] }],
  };

  const parameters = parametersOf(route);
  if (parameters.length > 0) operation.parameters = parameters;
  // An empty body is parsed as `{}`, so a body is required only if that would be invalid.
  if (body) operation.requestBody = { required: !v.is(body, {}), content: contentOf(body) };
  operation.responses = responsesOf(answers);
  return operation;
}

function responsesOf(specs: ResponseSpecs): JsonSchema {
  const responses: Record<string, JsonSchema> = {};
  for (const [status, { summary, schema, contentType }] of Object.entries(specs)) {
    responses[status] = { description: summary, content: contentOf(schema, contentType) };
  }
  responses.default = { $ref: "#/components/responses/problem" };
  return responses;
}

/** The route that describes all others, and itself. */
export function openapiRoute(version: string, others: readonly Route[]): Route {
  let response: RouteResponse | null = null;
  const route: Route = {
    method: "GET",
    path: "/openapi.json",
    access: "read",
    summary: "Get the OpenAPI 3.1 description of this API",
    answers: { 200: { summary: "The OpenAPI document", schema: { type: "object" } } },
    handle: () => {
      response ??= jsonResponse(openapiOf(version, [...others, route]));
      return response;
    },
  };
  return route;
}
