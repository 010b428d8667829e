import {
  messageOf,
  systemClock,
  type TlsErrorCode,
  tlsErrorCodeOf,
  withDeadline,
} from "../../base/mod.ts";
import { readBounded } from "../io.ts";
import { type ProblemResponse, readProblem } from "./problem.ts";
import { parseJsonBody } from "./validate.ts";

/** The maximum size of a response body. */
const MAX_RESPONSE_BYTES = 256 * 1024 * 1024;

/** A request to a node's API. */
export interface ApiRequest {
  readonly method: "GET" | "POST" | "PUT" | "DELETE";
  /** From `/v1` on, with its query. */
  readonly path: string;
  readonly body?: unknown;
  /** Whether a retry is safe: true for reads, and for writes that are deduplicated by their idempotency key. */
  readonly isIdempotent: boolean;
  /** Whether the request is long-running. The node that responded last then gets the whole timeout. */
  readonly isLong?: boolean;
  /** Whether the request affects only the contacted node, so that no other node knows its outcome. */
  readonly isLocal?: boolean;
  /** Further headers. */
  readonly headers?: Readonly<Record<string, string>>;
  /** Whether to return the response body as a stream. */
  readonly isStream?: boolean;
  /** The command, if any, that shows whether the change was applied. */
  readonly checkCommand?: string;
}

/** How one attempt ended. */
export type AttemptOutcome =
  | { readonly kind: "answer"; readonly body: unknown }
  | { readonly kind: "problem"; readonly problem: ProblemResponse }
  /** No connection was established, so the request had no effect. */
  | { readonly kind: "unreachable"; readonly reason: string }
  /** The connection broke, or the response was unreadable. */
  | { readonly kind: "broken"; readonly reason: string }
  | { readonly kind: "timeout" }
  | { readonly kind: "interrupted" };

/** The header with the time within which the node must start a change. After that time the node drops the change. */
const TIMEOUT_HEADER = "x-pgraft-timeout-ms";
/** The time reserved for the response to arrive: the lesser of this limit and this share of the timeout. */
const RESPONSE_MARGIN_MS = 250;
const RESPONSE_MARGIN_SHARE = 1 / 4;

/**
 * Returns the part of a timeout that is reserved for the response.
 *
 * @param limitMs The whole timeout.
 */
export function responseMarginMs(limitMs: number): number {
  return Math.min(RESPONSE_MARGIN_MS, limitMs * RESPONSE_MARGIN_SHARE);
}

/** Where and how to send a request. */
export interface RequestAttempt {
  /** `http://host:port`. */
  readonly origin: string;
  readonly http: Deno.HttpClient;
  readonly headers: Readonly<Record<string, string>>;
  readonly limitMs: number;
  readonly signal: AbortSignal;
}

async function readResponse(response: Response): Promise<AttemptOutcome> {
  const bytes = response.body === null
    ? new Uint8Array()
    : await readBounded(response.body, MAX_RESPONSE_BYTES);
  if (bytes === null) {
    const reason = `the answer is larger than ${MAX_RESPONSE_BYTES} bytes`;
    return { kind: "broken", reason };
  }
  const text = new TextDecoder().decode(bytes);
  const body = parseJsonBody(text);
  if (!response.ok) {
    return { kind: "problem", problem: readProblem(response.status, body) };
  }
  if (text === "") return { kind: "answer", body: {} };
  return body === undefined
    ? {
      kind: "broken",
      reason: "the response is not JSON; check that this is pgraft's API",
    }
    : { kind: "answer", body };
}

/** Explanations of Deno's TLS handshake errors. These errors occur before the request is sent. */
const TLS_REASONS: Partial<Record<TlsErrorCode, string>> = {
  unknown_issuer: "its certificate is not signed by an authority of --ca-file",
  expired: "its certificate has expired",
  wrong_name: "its certificate is for another name than the address given",
  client_certificate_required:
    "it asks for a certificate; give --cert-file and --key-file",
  not_tls: "it does not speak TLS; ask http://",
  unexpected_tls: "it speaks HTTPS; give --ca-file, or ask https://",
};

/** Classifies an error of `fetch`, which has a message but no code. */
function outcomeOfError(error: unknown): AttemptOutcome {
  const cause = error instanceof Error && error.cause !== undefined
    ? error.cause
    : error;
  const message = messageOf(cause);
  const connect = /client error \(Connect\): (.*)$/.exec(message);
  const reason =
    (connect?.[1] ?? message.replace(/^.*client error \(\w+\): /, ""))
      .replace(/^(tcp connect error|dns error): /, "")
      .replace(/ \(os error \d+\)$/, "");
  const isUnreachable = connect !== null || /are blocked$/.test(message);
  const tlsCode = tlsErrorCodeOf(cause);
  const aboutTls = tlsCode && TLS_REASONS[tlsCode];
  return aboutTls
    ? { kind: "unreachable", reason: aboutTls }
    : { kind: isUnreachable ? "unreachable" : "broken", reason };
}

async function send(
  { origin, http, headers, limitMs }: RequestAttempt,
  { method, path, body, isStream = false }: ApiRequest,
  signal: AbortSignal,
): Promise<AttemptOutcome> {
  const workMs = Math.floor(limitMs - responseMarginMs(limitMs));
  const response = await fetch(origin + path, {
    method,
    client: http,
    headers: method === "GET"
      ? headers
      : { ...headers, [TIMEOUT_HEADER]: String(workMs) },
    redirect: "manual",
    signal,
    ...(body === undefined ? {} : { body: JSON.stringify(body) }),
  });
  if (isStream && response.ok) {
    return { kind: "answer", body: response.body };
  }
  return await readResponse(response);
}

/**
 * Sends a request once.
 *
 * @param attempt The target, headers and timeout.
 * @param request The request.
 * @returns The outcome. Network errors are returned, not thrown.
 */
export function sendOnce(
  attempt: RequestAttempt,
  request: ApiRequest,
): Promise<AttemptOutcome> {
  const { limitMs, signal: interrupt } = attempt;
  return withDeadline(systemClock(), limitMs, interrupt, async (signal) => {
    try {
      return await send(attempt, request, signal);
    } catch (error) {
      if (interrupt.aborted) return { kind: "interrupted" };
      return signal.aborted ? { kind: "timeout" } : outcomeOfError(error);
    }
  });
}
