/**
 * A contract describes one route: its permission, parameters, body and response. The server, `ctl`, the web UI and the
 * OpenAPI document are all derived from it.
 *
 * Contracts must not import server code: `ctl` loads them at startup, and the web UI is type-checked against them
 * without Deno's types.
 *
 * @module
 */
import * as v from "valibot";

/**
 * The permissions:
 *
 * - `read`: read the cluster's state.
 * - `operate`: also run routine operations, and write key-value data and log entries.
 * - `administer`: do and see everything.
 * - `keys`: only use the key-value store.
 * - `route`: only act as a standalone router.
 */
export const PERMISSIONS = ["read", "operate", "administer", "keys", "route"] as const;
export type Permission = typeof PERMISSIONS[number];
/** The permission that a route requires; "open" needs no authentication. */
export type RouteAccess = "open" | Permission;

/** If a request has this header, the response has the members' names in it. That saves `ctl` a second call. */
export const NAMES_HEADER = "x-pgraft-names";

/** A JSON Schema, of the dialect that OpenAPI 3.1 takes. */
export type JsonSchema = Readonly<Record<string, unknown>>;
/** A valibot schema is converted only when the OpenAPI document is asked for. */
export type BodySchema = JsonSchema | v.GenericSchema;
/** Describes the response for one HTTP status. */
interface ResponseSpec {
  readonly summary: string;
  /** @default {"application/json"} */
  readonly contentType?: string;
  /** The schema of the body; null if it is not JSON. */
  readonly schema: BodySchema | null;
}
/** Responses by HTTP status. */
export type ResponseSpecs = Readonly<Record<number, ResponseSpec>>;

type DeepReadonly<T> = { readonly [K in keyof T]: DeepReadonly<T[K]> };

/** The type of the JSON that a schema describes. */
export type JsonOf<S extends v.GenericSchema> = DeepReadonly<v.InferOutput<S>>;

/** A path or query parameter. */
export interface Parameter<T = unknown, Required extends boolean = boolean> {
  readonly schema: JsonSchema;
  readonly summary: string;
  readonly required: Required;
  /** Parses the text, which is null if absent. For an invalid text it calls `refuse`, which throws. */
  read(text: string | null, refuse: (why: string) => never): T;
}

/** All that a route's callers may rely on. */
export interface Contract {
  readonly access: RouteAccess;
  /** A one-line description. */
  readonly summary: string;
  /** The parameters. Those that do not appear in the path are query parameters. */
  readonly params?: Readonly<Record<string, Parameter>>;
  /** @default {the body is ignored} */
  readonly body?: v.GenericSchema;
  /** The JSON that the handler returns. */
  readonly response?: v.GenericSchema & { readonly description: string };
  /** @default {200} */
  readonly status?: number;
  /** The responses other than problems, if the handler makes the whole response itself. */
  readonly answers?: ResponseSpecs;
  /** Whether the route reads or writes only key-value data or log entries, at thousands of calls per second. */
  readonly isData?: boolean;
  /** Whether a read returns a secret. The audit log records it like a change. */
  readonly isSecret?: boolean;
  /** Whether the permission `keys` is enough. The handler must then check the keys against the caller's prefix. */
  readonly isForKeys?: boolean;
  /** Whether a call only checks a change. The audit log says so, and `ctl` may repeat it. */
  readonly isDryRun?: (body: string, query: URLSearchParams) => boolean;
  /**
   * Whether `ctl` may repeat a call of unknown outcome: by default only a GET. A change may say so if doing it twice is
   * harmless, or if its idempotency key deduplicates it.
   */
  readonly isIdempotent?: boolean;
  /** Whether a call may wait for other members or for long work. `ctl` then gives one node the whole timeout. */
  readonly isLong?: boolean;
  /** The largest response, which limits how many calls of one caller run at once. A call that mostly waits gives 0. */
  readonly responseBytes?: number;
  /** How many calls one caller may have open, where all callers share a smaller limit than usual. */
  readonly maxOpen?: number;
  /** Whether a change affects only the contacted node, so that no other node knows its outcome. */
  readonly isLocal?: boolean;
}

export type Method = "GET" | "POST" | "PUT" | "PATCH" | "DELETE";

/** Contracts by method and path. A last segment `:name*` matches the rest of the path, including slashes. */
export type Contracts = Readonly<Record<`${Method} /${string}`, Contract>>;

/** Splits a name such as `GET /v1/nodes/:id`. `pathKeys` lists the path parameters. */
export function parseRouteName(name: keyof Contracts): { method: Method; path: string; pathKeys: string[] } {
  const [method, path = ""] = name.split(" ");
  return { method: method as Method, path, pathKeys: path.match(/(?<=:)\w+/g) ?? [] };
}

type ValuesOf<P> = { readonly [K in keyof P]: P[K] extends Parameter<infer T> ? T : never };
type ParsedBody<B> = B extends v.GenericSchema ? v.InferOutput<B> : undefined;

/** What a handler receives: the parsed parameters by their names, and the body. */
export type InputOf<C extends Contract> = ValuesOf<C["params"]> & { readonly body: ParsedBody<C["body"]> };

/** Every parameter is optional and nullable; the second operand then makes the required ones mandatory. */
type SentParams<P> =
  & { readonly [K in keyof P]?: ValuesOf<P>[K] | null }
  & ValuesOf<{ [K in keyof P as P[K] extends { required: true } ? K : never]: P[K] }>;
/** The body is optional if `{}` satisfies its schema, and forbidden if the contract has no schema. */
type SentBody<B> = B extends v.GenericSchema<infer T, unknown>
  ? object extends T ? { readonly body?: DeepReadonly<T> } : { readonly body: DeepReadonly<T> }
  : { readonly body?: never };

/** What a caller sends. A parameter that is null or false is left out. */
export type RequestOf<C> = C extends Contract ? SentParams<C["params"]> & SentBody<C["body"]> : never;

/** The JSON that a caller receives. */
export type ResponseOf<C> = C extends { response: infer S extends v.GenericSchema } ? JsonOf<S> : never;

interface Bounds {
  /** @default {0} */
  readonly min?: number;
  /** @default {2 ** 53 - 1} */
  readonly max?: number;
}

/** A required integer parameter. */
export function integerParameter(summary: string, bounds: Bounds = {}): Parameter<number, true> {
  const { min = 0, max = Number.MAX_SAFE_INTEGER } = bounds;
  return {
    schema: { type: "integer", minimum: min, maximum: bounds.max },
    summary,
    required: true,
    read: (input, refuse) => {
      const text = input ?? "";
      const value = Number(text);
      const isValid = /^\d{1,16}$/.test(text) && value >= min && value <= max;
      return isValid ? value : refuse(`"${text}" is not an integer from ${min} to ${max}`);
    },
  };
}

/** An integer parameter that defaults to `fallback`. */
export function optionalIntegerParameter<T extends number | null>(
  fallback: T,
  summary: string,
  bounds?: Bounds,
): Parameter<number | T> {
  const { schema, read } = integerParameter(summary, bounds);
  return {
    schema: { ...schema, default: fallback ?? undefined },
    summary,
    required: false,
    read: (text, refuse) => text === null ? fallback : read(text, refuse),
  };
}

/** A boolean parameter; false if absent. */
export function booleanParameter(summary: string): Parameter<boolean> {
  return {
    schema: { enum: ["true", "false", ""], default: "false" },
    summary,
    required: false,
    read: (text, refuse) => {
      if (text === null || text === "false") return false;
      if (text === "true" || text === "") return true;
      return refuse(`"${text}" is not true or false`);
    },
  };
}

/** A string parameter; empty if absent. */
export function stringParameter(summary: string): Parameter<string> {
  return { schema: { type: "string" }, summary, required: false, read: (text) => text ?? "" };
}

/** A string parameter that typed callers must send. The server still reads an absent one as empty. */
export function requiredStringParameter(summary: string): Parameter<string, true> {
  return { ...stringParameter(summary), required: true };
}

/** The `:id` of a member in a path. */
export const MEMBER_ID = { id: integerParameter("The node ID", { min: 1, max: 1000 }) };

/** A member ID in a body. */
export const MEMBER_ID_FIELD = v.pipe(v.number(), v.integer(), v.minValue(1), v.maxValue(1000));

/** Rejects any field in the body, whereas a contract without `body` ignores them. */
export const EMPTY_BODY = v.strictObject({});

/** Describes a JSON response, which has the same schema for each status. */
export function jsonResponseSpecs(
  schema: NonNullable<Contract["response"]>,
  statuses: readonly number[] = [200],
): ResponseSpecs {
  return Object.fromEntries(statuses.map((status) => [status, { summary: schema.description, schema }]));
}

/** Describes a response of server-sent events. */
export function eventStreamResponseSpecs(events: readonly string[]): ResponseSpecs {
  return { 200: { summary: `Events: ${events.join(", ")}`, contentType: "text/event-stream", schema: null } };
}
