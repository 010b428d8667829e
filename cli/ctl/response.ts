/**
 * Reads and validates the API's responses, and classifies the ways in which an attempt can fail.
 *
 * @module
 */
import * as v from "valibot";
import { messageOf, readBounded, type StreamEvent, type TlsErrorCode, tlsErrorCodeOf } from "../../base/mod.ts";
import type { JsonOf } from "../../server/platform/http/contract.ts";
import { commandFailure } from "../framework/failure.ts";
import { type ProblemResponse, readProblem } from "./api_failure.ts";

/** The maximum size of a response body. */
const MAX_RESPONSE_BYTES = 256 * 1024 * 1024;

/** Explanations of Deno's TLS handshake errors. These errors occur before the request is sent. */
const TLS_REASONS: Partial<Record<TlsErrorCode, string>> = {
  unknown_issuer: "the server certificate is not signed by a trusted CA; check --ca-file",
  expired: "the server certificate has expired",
  wrong_name: "the server certificate does not match the host name",
  client_certificate_required: "the server requires a client certificate; specify --cert-file and --key-file",
  not_tls: "the server does not use TLS; use http://",
  unexpected_tls: "the server requires HTTPS; specify --ca-file or use https://",
};

/** Why an attempt gave no result. */
export type FailedAttempt =
  /** The node, or a proxy, sent an error response. */
  | { readonly kind: "problem"; readonly reason: string; readonly problem: ProblemResponse }
  /** The request was never sent. */
  | { readonly kind: "unreachable"; readonly reason: string }
  /** There is no usable response, but the node may have received the request. */
  | { readonly kind: "broken" | "timeout"; readonly reason: string };

export type AttemptOutcome = FailedAttempt | { readonly kind: "success"; readonly body: unknown };

/** Reads a response's JSON body, up to the size limit. */
export async function readResponse(response: Response): Promise<AttemptOutcome> {
  const bytes = await readBounded(response.body, MAX_RESPONSE_BYTES);
  if (bytes === null) return { kind: "broken", reason: `the response exceeds ${MAX_RESPONSE_BYTES} bytes` };
  const body = parseJsonBody(new TextDecoder().decode(bytes) || "{}");
  if (!response.ok) {
    const problem = readProblem(response.status, body);
    return { kind: "problem", reason: problem.detail, problem };
  }
  return body === undefined
    ? { kind: "broken", reason: "the response is not JSON; check that this is pgraft's API" }
    : { kind: "success", body };
}

/** Classifies an error of `fetch`. Deno gives it no code, so parsing the message is unavoidable. */
export function classifyFetchError(error: unknown): FailedAttempt {
  const cause = error instanceof Error && error.cause !== undefined ? error.cause : error;
  const tlsCode = tlsErrorCodeOf(cause);
  const tlsReason = tlsCode && TLS_REASONS[tlsCode];
  if (tlsReason) return { kind: "unreachable", reason: tlsReason };

  // For example: "client error (Connect): tcp connect error: Connection refused (os error 111)".
  const message = messageOf(cause);
  const connectError = /client error \(Connect\): (.*)$/.exec(message);
  const detail = connectError?.[1] ?? message.replace(/^.*client error \(\w+\): /, "");
  const reason = detail.replace(/^(tcp connect error|dns error): /, "").replace(/ \(os error \d+\)$/, "");

  // The Fetch standard forbids some ports, and such a request is never sent.
  const isBlockedPort = /are blocked$/.test(message);
  // An unrecognized message counts as "broken". That is the safe side, since the request may then have been applied.
  const wasNeverSent = connectError !== null || isBlockedPort;
  return { kind: wasNeverSent ? "unreachable" : "broken", reason };
}

/** Whether to accept a schema violation. A newer node may send an unknown state, or a number outside our range. */
function isTolerated({ kind, type, input }: v.BaseIssue<unknown>): boolean {
  const violatesOnlyConstraint = kind === "validation";
  const isUnknownEnumValue = type === "picklist" && typeof input === "string";
  return violatesOnlyConstraint || isUnknownEnumValue;
}

/** Throws if a field is missing or has another type. The message omits the value, which may be a secret. */
export function validateResponse<S extends v.GenericSchema>(schema: S, body: unknown, what: string): JsonOf<S> {
  const issue = v.safeParse(schema, body).issues?.find((issue) => !isTolerated(issue));
  if (!issue) return body as JsonOf<S>;
  const fault = issue.input === undefined ? "is missing" : `is not of type ${issue.expected}`;
  throw commandFailure(
    `${what} has an unexpected format: ${v.getDotPath(issue) ?? "the body"} ${fault}`,
    "Check that the address is a pgraft node, and that pgraft ctl has the same version as the node",
  );
}

/** Parses and validates the data of a server-sent event. */
export function parseEventData<S extends v.GenericSchema>(schema: S, { event, data }: StreamEvent): JsonOf<S> {
  return validateResponse(schema, parseJsonBody(data), `The event "${event}"`);
}

/** Returns undefined if the text is not JSON. */
export function parseJsonBody(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch (error) {
    if (error instanceof SyntaxError) return undefined;
    throw error;
  }
}
