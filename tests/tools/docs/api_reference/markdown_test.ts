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

Deno.test("each response in docs/reference/http-api.md fits its schema and has no undescribed field", () => {
  const violations = EXAMPLES.flatMap(({ method, path, response }) => {
    const [spec] = Object.values(routeOfRequest(method, path)?.answers ?? {});
    assert(spec, `${method} ${path} has no described response`);
    return spec.schema
      ? schemaViolations(strictSchema(jsonSchemaOf(spec.schema)), JSON.parse(response), `${method} ${path}`)
      : [];
  });

  assertEquals(violations, []);
});

Deno.test("docs/reference/http-api.md shows the current permissions and fields", () => {
  const sections = (text: string): string[] => text.replaceAll(/\s+/g, " ").trim().split("### ");

  assertEquals(sections(REFERENCE), sections(formatApiReference(EXAMPLES)), "run deno task docs api");
});
