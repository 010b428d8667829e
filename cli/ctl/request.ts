/**
 * Builds an HTTP request from the name of an API route and its parameters.
 *
 * @module
 */
import { API, type BodyFor, type RequestTo, type RouteName } from "../../server/api/mod.ts";
import { type Contract, type Method, parseRouteName } from "../../server/platform/http/contract.ts";

/** A request body with writable fields, for a command that sets optional fields one by one. */
export type DraftBody<N extends RouteName> = { -readonly [K in keyof BodyFor<N>]: BodyFor<N>[K] };

/** A request, and the contract's rules for sending it. */
export interface ApiRequest extends Pick<Contract, "isIdempotent" | "isLong" | "isLocal"> {
  readonly method: Method;
  /** The path, including the query string. */
  readonly path: string;
  readonly body?: string | null;
  /** Whether to return the response body as a stream. */
  readonly isStream?: boolean;
  readonly headers?: Readonly<Record<string, string>>;
  /** The command that shows whether the change was applied, for the message about an unknown outcome. */
  readonly checkCommand?: string | undefined;
}

/** A request that is being sent. All its attempts use the same idempotency key, so that a change is applied once. */
export interface SentRequest extends ApiRequest {
  readonly idempotencyKey: string;
}

/** Whether a request may modify something, as opposed to a read. */
export function isChange({ method }: ApiRequest): boolean {
  return method !== "GET";
}

/** Builds the request for a route. Parameters that are not in the path go into the query, unless null or false. */
export function requestTo<N extends RouteName>(name: N, request: RequestTo<N> | undefined): ApiRequest {
  const { body: json = {}, ...params }: Readonly<Record<string, unknown>> = request ?? {};
  const { method, path: pattern, pathKeys } = parseRouteName(name);
  // Fill in placeholders such as `:id` and `:key*`.
  const path = pattern.replace(/:(\w+)\*?/g, (_, key) => encodeURIComponent(String(params[key])));

  const query = new URLSearchParams();
  for (const [key, value] of Object.entries(params)) {
    const isOmitted = value === undefined || value === null || value === false;
    if (!isOmitted && !pathKeys.includes(key)) query.set(key, String(value));
  }

  const body = JSON.stringify(json);
  const contract: Contract = API[name];
  const result: ApiRequest = {
    // This is only the default, so it must precede the contract.
    isIdempotent: method === "GET",
    ...contract,
    method,
    path: query.size === 0 ? path : `${path}?${query}`,
    body: method === "GET" || method === "DELETE" ? null : body,
  };
  // A dry run changes nothing, so it can be retried, and leaves no outcome to look up.
  if (contract.isDryRun?.(body, query)) return { ...result, isIdempotent: true, isLocal: true };
  return result;
}
