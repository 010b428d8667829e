import * as v from "valibot";
import {
  type BodySpec,
  jsonResponse,
  type ResponseSpecs,
  type Route,
  type RouteCall,
  type RouteParameterSpec,
  type RouteResponse,
} from "../http/mod.ts";
import type { JsonOf } from "../schemas/mod.ts";
import {
  parseBody,
  parseBooleanParameter,
  parseIntegerParameter,
} from "./input.ts";
import { jsonSchemaOf } from "./json_schema.ts";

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
export interface RouteInput<P extends Parameters, Q extends Parameters, B> {
  readonly params: ParameterValues<P>;
  readonly query: ParameterValues<Q>;
  readonly body: B;
}

/** A route whose handler receives parsed, typed input. */
export interface RouteDefinition<P extends Parameters, Q extends Parameters, B>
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

const NO_VALUES: Readonly<Record<string, unknown>> = {};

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

/** A member ID in a body. */
export const MEMBER_ID_FIELD = v.pipe(
  v.number(),
  v.integer(),
  v.minValue(1),
  v.maxValue(1000),
);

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
