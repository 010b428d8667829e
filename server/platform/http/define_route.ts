import * as v from "valibot";
import { isObject } from "../../../base/mod.ts";
import { byteStringToBytes, textToByteString } from "../../../raft/node/mod.ts";
import { Problem } from "./problem.ts";
import {
  type BodySpec,
  jsonResponse,
  type ResponseSpecs,
  type Route,
  type RouteCall,
  type RouteParameterSpec,
  type RouteResponse,
} from "./route.ts";
import type { JsonOf } from "./schemas.ts";

/** A member ID in a body. */
export const MEMBER_ID_FIELD = v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(1000));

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
interface RouteDefinition<P extends Parameters, Q extends Parameters, B> extends Omit<Route, "handle"> {
  readonly params?: P;
  readonly query?: Q;
  readonly body?: RouteBody<B>;
  readonly answers: ResponseSpecs;
  readonly handle: (input: RouteInput<P, Q, B>, call: RouteCall) => RouteResponse | Promise<RouteResponse>;
}

/** Creates a route that parses its parameters and body according to their descriptions. */
export function defineRoute<P extends Parameters = None, Q extends Parameters = None, B = undefined>(
  definition: RouteDefinition<P, Q, B>,
): Route {
  const { params, query, body, handle } = definition;
  const [readParams, readQuery] = [readerOf(params), readerOf(query)];
  return {
    ...definition,
    handle: (call) =>
      handle({
        params: readParams((name) => call.params[name] ?? null),
        query: readQuery((name) => call.query.get(name)),
        body: body?.read(call.body) as B,
      }, call),
  };
}

function readerOf<P extends Parameters>(
  parameters: P | undefined,
): (textOf: (name: string) => string | null) => ParameterValues<P> {
  const entries = Object.entries(parameters ?? {});
  return (textOf) => {
    const values: Record<string, unknown> = {};
    for (const [name, { read }] of entries) values[name] = read(name, textOf(name));
    return values as ParameterValues<P>;
  };
}

/** A JSON body that is validated against a schema. */
export function jsonBody<S extends v.GenericSchema>(schema: S): RouteBody<v.InferOutput<S>> {
  return {
    schema,
    optional: v.is(schema, {}),
    read: (text) => {
      const result = v.safeParse(schema, parseJsonObject(text));
      if (result.success) return result.output;
      const details = result.issues.map((issue) => `${v.getDotPath(issue) ?? "body"}: ${issue.message}`);
      throw new Problem("bad_request", details.join("; "));
    },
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
export function integerParameter(summary: string, bounds: Bounds = {}): RouteParameter<number> {
  const { min = 0, max } = bounds;
  return {
    schema: { type: "integer", minimum: min, maximum: max },
    summary,
    required: true,
    read: (name, text) => parseIntegerParameter(name, text ?? "", bounds),
  };
}

export function optionalIntegerParameter<T extends number | null>(
  fallback: T,
  summary: string,
  bounds?: Bounds,
): RouteParameter<number | T> {
  const { schema, read } = integerParameter(summary, bounds);
  return {
    schema: { ...schema, default: fallback ?? undefined },
    summary,
    required: false,
    read: (name, text) => text === null ? fallback : read(name, text),
  };
}

/** A boolean parameter; false if absent. */
export function booleanParameter(summary: string): RouteParameter<boolean> {
  return {
    schema: { enum: ["true", "false", ""], default: "false" },
    summary,
    required: false,
    read: (name, text) => {
      if (text === null || text === "false") return false;
      if (text === "true" || text === "") return true;
      throw new Problem("bad_request", `${name}: "${text}" is not true or false`);
    },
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
export const MEMBER_ID_PARAMETER = integerParameter("The member's number", { min: 1, max: 1000 });

/** Describes a route's JSON response, which has the same schema for each status. */
export function jsonAnswers(
  schema: v.GenericSchema & { readonly description: string },
  statuses: readonly number[] = [200],
): ResponseSpecs {
  const spec = { summary: schema.description, schema };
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
 * Parses a body as a JSON object. An empty body counts as `{}`.
 *
 * @throws {Problem} If the body is not a JSON object.
 */
export function parseJsonObject(text: string): Record<string, unknown> {
  if (text === "") return {};
  let value: unknown;
  try {
    value = JSON.parse(text);
  } catch {
    throw new Problem("bad_request", "The body is not JSON");
  }
  if (!isObject(value)) throw new Problem("bad_request", "The body is not a JSON object");
  return value;
}

/** Parses an integer in a query or path. */
export function parseIntegerParameter(
  name: string,
  text: string,
  { min = 0, max = Number.MAX_SAFE_INTEGER }: Bounds = {},
): number {
  const value = /^\d{1,16}$/.test(text) ? Number(text) : NaN;
  if (value >= min && value <= max) return value;
  throw new Problem("bad_request", `${name}: "${text}" is no whole number from ${min} to ${max}`);
}

/** Converts a field given as text or base64 to a byte string; undefined if both are absent. */
export function parseBytesField(
  name: string,
  text: string | undefined,
  base64: string | undefined,
): string | undefined {
  if (text !== undefined && base64 !== undefined) {
    throw new Problem("bad_request", `${name} and ${name}_base64 exclude each other; send one of them`);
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
export function bytesToJson(name: string, bytes: string): Record<string, string> {
  try {
    const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
    return { [name]: decoder.decode(byteStringToBytes(bytes)) };
  } catch {
    return { [`${name}_base64`]: btoa(bytes) };
  }
}
