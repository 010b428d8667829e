import * as v from "valibot";
import { invariant } from "../../../base/mod.ts";
import { byteStringToBytes, textToByteString } from "../../../raft/node/mod.ts";
import { Problem } from "./problem.ts";
import { parseJsonObject } from "./request_handler.ts";
import {
  type BodySpec,
  jsonResponse,
  type JsonSchema,
  type ResponseSpecs,
  type Route,
  type RouteCall,
  type RouteParameterSpec,
  type RouteResponse,
} from "./route.ts";
import type { JsonOf } from "./schemas.ts";

const NO_VALUES: Readonly<Record<string, unknown>> = {};
/** A member ID in a body. */
export const MEMBER_ID_FIELD = v.pipe(
  v.number(),
  v.integer(),
  v.minValue(1),
  v.maxValue(1000),
);

/** The description and the parser of a path or query parameter. */
export interface RouteParameter<T> extends RouteParameterSpec {
  /** Parses the text, which is null if absent. Throws a problem that names the parameter if it is invalid. */
  read(name: string, text: string | null): T;
}

/** The description and the parser of a request body. */
export interface RouteBody<T> extends BodySpec {
  /** Parses the body. Throws a problem that names the invalid field. */
  read(text: string): T;
}

type Parameters = Readonly<Record<string, RouteParameter<unknown>>>;
type None = Readonly<Record<never, never>>;

/** The parsed values of parameters. */
type ParameterValues<P extends Parameters> = {
  readonly [K in keyof P]: P[K] extends RouteParameter<infer T> ? T : never;
};

/** The validated input of a request. */
interface RouteInput<P extends Parameters, Q extends Parameters, B> {
  readonly params: ParameterValues<P>;
  readonly query: ParameterValues<Q>;
  readonly body: B;
}

/** A route whose handler receives parsed, typed input. */
interface RouteDefinition<P extends Parameters, Q extends Parameters, B>
  extends
    Pick<
      Route,
      | "method"
      | "path"
      | "access"
      | "anyContentType"
      | "isData"
      | "isForKeys"
      | "isSecret"
      | "isDryRun"
      | "summary"
    > {
  readonly params?: P;
  readonly query?: Q;
  readonly body?: RouteBody<B>;
  readonly answers: ResponseSpecs;
  readonly handle: (
    input: RouteInput<P, Q, B>,
    call: RouteCall,
  ) => RouteResponse | Promise<RouteResponse>;
}

/**
 * Creates a route that parses its parameters and body according to their descriptions.
 *
 * @param definition The route.
 * @returns The entry for the route table.
 */
export function defineRoute<
  P extends Parameters = None,
  Q extends Parameters = None,
  B = undefined,
>(definition: RouteDefinition<P, Q, B>): Route {
  const { params, query, body, handle } = definition;
  const paramNames = Object.entries(params ?? {});
  const queryNames = Object.entries(query ?? {});
  return {
    ...definition,
    handle: (call) =>
      handle({
        params: readAll(
          paramNames,
          (name) => call.params[name] ?? null,
        ) as ParameterValues<P>,
        query: readAll(queryNames, (name) =>
          call.query.get(name)) as ParameterValues<Q>,
        body: body?.read(call.body) as B,
      }, call),
  };
}

function readAll(
  parameters: readonly (readonly [string, RouteParameter<unknown>])[],
  textOf: (name: string) => string | null,
): Readonly<Record<string, unknown>> {
  if (parameters.length === 0) return NO_VALUES;
  const values: Record<string, unknown> = {};
  for (const [name, parameter] of parameters) {
    values[name] = parameter.read(name, textOf(name));
  }
  return values;
}

/** A JSON body that is validated against a schema. */
export function jsonBody<S extends v.GenericSchema>(
  schema: S,
): RouteBody<v.InferOutput<S>> {
  return {
    schema: jsonSchemaOf(schema),
    optional: v.safeParse(schema, {}).success,
    read: (text) => parseBody(schema, text),
  };
}

/** The JSON Schema keyword for each valibot check. */
const KEYWORDS: ReadonlyMap<string, string> = new Map([
  ["min_value", "minimum"],
  ["max_value", "maximum"],
  ["min_length", "minLength"],
  ["max_length", "maxLength"],
]);

/** A body without fields. */
export const EMPTY_BODY: RouteBody<unknown> = jsonBody(v.strictObject({}));

/** Bounds of a number. */
interface Bounds {
  /** @default {0} */
  readonly min?: number;
  /** @default {2 ** 53 - 1} */
  readonly max?: number;
}

/** A required integer parameter. */
export function integerParameter(
  summary: string,
  bounds: Bounds = {},
): RouteParameter<number> {
  return {
    schema: numberSchema(bounds),
    summary,
    required: true,
    read: (name, text) => parseIntegerParameter(name, text ?? "", bounds),
  };
}

/** An optional integer parameter. */
export function optionalIntegerParameter<T extends number | null>(
  fallback: T,
  summary: string,
  bounds: Bounds = {},
): RouteParameter<number | T> {
  const schema = numberSchema(bounds);
  return {
    schema: fallback === null ? schema : { ...schema, default: fallback },
    summary,
    required: false,
    read: (name, text) =>
      text === null ? fallback : parseIntegerParameter(name, text, bounds),
  };
}

function numberSchema({ min = 0, max }: Bounds): Record<string, unknown> {
  return {
    type: "integer",
    minimum: min,
    ...(max === undefined ? {} : { maximum: max }),
  };
}

/** A boolean parameter; false if absent. */
export function booleanParameter(summary: string): RouteParameter<boolean> {
  return {
    schema: { enum: ["true", "false", ""], default: "false" },
    summary,
    required: false,
    read: parseBooleanParameter,
  };
}

/** A string parameter; empty if absent. */
export function stringParameter(
  summary: string,
  { required = false }: { readonly required?: boolean } = {},
): RouteParameter<string> {
  const schema = { type: "string" };
  return { schema, summary, required, read: (_name, text) => text ?? "" };
}

/** A member ID in a path. */
export const MEMBER_ID_PARAMETER: RouteParameter<number> = integerParameter(
  "The member's number",
  {
    min: 1,
    max: 1000,
  },
);

/** Describes a route's JSON response, which has the same schema for each status. */
export function jsonAnswers(
  schema: v.GenericSchema & { readonly description: string },
  statuses: readonly number[] = [200],
): ResponseSpecs {
  const spec = { summary: schema.description, schema: jsonSchemaOf(schema) };
  return Object.fromEntries(statuses.map((status) => [status, spec]));
}

/** Creates a JSON response. The compiler checks the body against the schema; nothing is checked at run time. */
export function respondWith<S extends v.GenericSchema>(
  _schema: S,
  body: NoInfer<JsonOf<S>>,
  status = 200,
): RouteResponse {
  return jsonResponse(body, status);
}

/**
 * Checks a body against a schema; every error names its field.
 *
 * @param schema The schema.
 * @param body The body as text.
 * @returns The parsed body.
 * @throws {Problem} If the body is invalid.
 */
function parseBody<S extends v.GenericSchema>(
  schema: S,
  body: string,
): v.InferOutput<S> {
  const result = v.safeParse(schema, parseJsonObject(body));
  if (result.success) return result.output;
  const details = result.issues.map((issue) =>
    `${v.getDotPath(issue) ?? "body"}: ${issue.message}`
  );
  throw new Problem("bad_request", details.join("; "));
}

/** Parses an integer in a query or path. */
export function parseIntegerParameter(
  name: string,
  text: string,
  { min = 0, max = Number.MAX_SAFE_INTEGER }: { min?: number; max?: number } =
    {},
): number {
  const value = /^\d{1,16}$/.test(text) ? Number(text) : NaN;
  if (value >= min && value <= max) return value;
  throw new Problem(
    "bad_request",
    `${name}: "${text}" is no whole number from ${min} to ${max}`,
  );
}

/** Parses a boolean in a query; false if absent. */
function parseBooleanParameter(
  name: string,
  text: string | null,
): boolean {
  if (text === null || text === "false") return false;
  if (text === "true" || text === "") return true;
  throw new Problem("bad_request", `${name}: "${text}" is not true or false`);
}

/** Converts a field given as text or base64 to a byte string; undefined if both are absent. */
export function parseBytesField(
  name: string,
  text: string | undefined,
  base64: string | undefined,
): string | undefined {
  if (text !== undefined && base64 !== undefined) {
    throw new Problem(
      "bad_request",
      `${name} and ${name}_base64 exclude each other; send one of them`,
    );
  }
  if (text !== undefined) return textToByteString(text);
  return base64 === undefined ? undefined : fromBase64(name, base64);
}

/** Decodes base64 into a byte string. */
export function fromBase64(name: string, base64: string): string {
  try {
    return atob(base64);
  } catch {
    throw new Problem("bad_request", `${name}: this is not base64`);
  }
}

/** Encodes bytes for a response: as text if they are valid UTF-8, otherwise in base64. */
export function bytesToJson(
  name: string,
  bytes: string,
): Record<string, string> {
  try {
    const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
    return { [name]: decoder.decode(byteStringToBytes(bytes)) };
  } catch {
    return { [`${name}_base64`]: btoa(bytes) };
  }
}

/** The properties of a valibot schema that the conversion reads. */
interface SchemaView {
  readonly type: string;
  readonly description?: string;
  readonly entries?: Readonly<Record<string, SchemaView>>;
  readonly wrapped?: SchemaView;
  readonly item?: SchemaView;
  readonly value?: SchemaView;
  readonly options?: readonly unknown[];
  readonly literal?: unknown;
  readonly default?: unknown;
  readonly pipe?: readonly StepView[];
}

interface StepView {
  readonly kind: string;
  readonly type: string;
  readonly requirement?: unknown;
}

/**
 * Converts a valibot schema to JSON Schema.
 *
 * @param schema The schema; only kinds that the API's tables use.
 * @returns The JSON Schema of the accepted input.
 */
export function jsonSchemaOf(schema: v.GenericSchema): JsonSchema {
  return convert(schema as unknown as SchemaView);
}

function convert(schema: SchemaView): JsonSchema {
  const { description } = schema;
  const base: JsonSchema = {
    ...convertType(schema),
    ...(description ? { description } : {}),
  };
  const steps = (schema.pipe ?? []).filter(({ kind }) => kind !== "schema");
  return steps.reduce((made, step) => ({ ...made, ...keywordOf(step) }), base);
}

function convertType(schema: SchemaView): JsonSchema {
  switch (schema.type) {
    case "string":
    case "number":
    case "boolean":
    case "null":
      return { type: schema.type };
    case "unknown":
      return {};
    case "literal":
      return { const: schema.literal };
    case "picklist":
      return { enum: schema.options };
    case "object":
    case "loose_object":
      return convertObject(schema);
    case "strict_object":
      return { ...convertObject(schema), additionalProperties: false };
    case "array":
      return { type: "array", items: inner(schema.item) };
    case "record":
      return { type: "object", additionalProperties: inner(schema.value) };
    case "nullable":
      return { anyOf: [inner(schema.wrapped), { type: "null" }] };
    case "variant":
    case "union":
      return {
        anyOf: (schema.options ?? []).map((one) => convert(viewOf(one))),
      };
    case "optional":
      return schema.default === undefined
        ? inner(schema.wrapped)
        : { ...inner(schema.wrapped), default: schema.default };
    default:
      invariant(false, `a schema of type ${schema.type} has no JSON Schema`);
  }
}

function convertObject({ entries = {} }: SchemaView): JsonSchema {
  const required = Object.keys(entries).filter((name) =>
    entries[name]?.type !== "optional"
  );
  const properties = Object.fromEntries(
    Object.entries(entries).map(([name, entry]) => [name, convert(entry)]),
  );
  return {
    type: "object",
    properties,
    ...(required.length > 0 ? { required } : {}),
  };
}

function keywordOf({ type, requirement }: StepView): JsonSchema {
  if (type === "integer") return { type: "integer" };
  if (type === "non_empty") return { minLength: 1 };
  if (requirement instanceof RegExp) return { pattern: requirement.source };
  const keyword = KEYWORDS.get(type);
  invariant(keyword !== undefined, `the check ${type} has no JSON Schema`);
  return { [keyword]: requirement };
}

function inner(schema: SchemaView | undefined): JsonSchema {
  invariant(schema !== undefined, "a schema around another one has it");
  return convert(schema);
}

function viewOf(schema: unknown): SchemaView {
  return schema as SchemaView;
}
