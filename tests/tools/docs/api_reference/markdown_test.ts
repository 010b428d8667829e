/**
 * Checks the generated part of docs/reference/http-api.md, which shows a recorded request and response for each route.
 *
 * @module
 */
import { assert, assertEquals } from "@std/assert";
import type { JsonSchema } from "../../../../server/platform/http/contract.ts";
import { jsonSchemaOf } from "../../../../server/platform/http/openapi.ts";
import { API_ROUTE_TABLE, routeOfRequest } from "../../../kits/server/api/sample_kit.ts";
import { schemaViolations } from "../../../kits/server/api/schema_kit.ts";
import { API_DOC_MARKER, API_DOC_URL, formatApiReference, parseApiExamples } from "./markdown.ts";

/** The generated part of the page, which follows the marker. */
const [, REFERENCE = ""] = (await Deno.readTextFile(API_DOC_URL)).split(API_DOC_MARKER);
const EXAMPLES = parseApiExamples(REFERENCE);

/** Forbids undescribed fields at every level, except in an object that describes none. */
function strictSchema(schema: JsonSchema): JsonSchema {
  return JSON.parse(
    JSON.stringify(schema),
    (_key, value) =>
      Object.keys(value?.properties ?? {}).length > 0 ? { ...value, additionalProperties: false } : value,
  );
}

Deno.test("docs/reference/http-api.md has an example for every route", () => {
  const documentedRoutes = EXAMPLES.map(({ method, path }) => routeOfRequest(method, path));
  const missing = API_ROUTE_TABLE.filter((route) => !documentedRoutes.includes(route));

  assertEquals(
    missing.map(({ method, path }) => `${method} ${path}`),
    [],
    "add a request to tests/tools/docs/api_reference/record.ts",
  );
});

/** How an example's response differs from the schema of its route's first described response. */
function violationsOf({ method, path, response }: (typeof EXAMPLES)[number]): string[] {
  const request = `${method} ${path}`;
  const [described] = Object.values(routeOfRequest(method, path)?.answers ?? {});
  assert(described, `${request} has no described response`);
  if (!described.schema) return [];
  return schemaViolations(strictSchema(jsonSchemaOf(described.schema)), JSON.parse(response), request);
}

Deno.test("each response in docs/reference/http-api.md fits its schema exactly", () => {
  assertEquals(EXAMPLES.flatMap(violationsOf), []);
});

/** Splits a page at its headings, for a readable diff. White space is collapsed, since `deno fmt` rewraps the page. */
function sectionsOf(text: string): string[] {
  return text.replaceAll(/\s+/g, " ").trim().split("### ");
}

Deno.test("docs/reference/http-api.md is what the current routes generate", () => {
  const generated = formatApiReference(EXAMPLES);

  assertEquals(sectionsOf(REFERENCE), sectionsOf(generated), "run deno task docs api");
});
