import * as v from "valibot";
import {
  backoffMs,
  formatDuration,
  messageOf,
  openSocketPath,
  pause,
  type SocketPath,
  type StreamEvent,
  systemClock,
  type TlsErrorCode,
  tlsErrorCodeOf,
  withDeadline,
} from "../../base/mod.ts";
import type { JsonOf } from "../../server/platform/http/schemas.ts";
import { CommandFailure, EXIT, readBounded } from "../io.ts";
import {
  coversEarlierAttempts,
  isRetryableProblem,
  mayHaveHappened,
  type ProblemResponse,
  readProblem,
  toApiFailure,
} from "./problem.ts";

/** The pause between two rounds over all addresses. */
const RETRY_PAUSE = { firstMs: 50, maxMs: 1000 };
/** The maximum size of a response body. */
const MAX_RESPONSE_BYTES = 256 * 1024 * 1024;
/** The header with the time within which the node must start a change. After that time the node drops the change. */
const TIMEOUT_HEADER = "x-pgraft-timeout-ms";
/** The time reserved for the response to arrive: the lesser of this limit and this share of the timeout. */
const RESPONSE_MARGIN_MS = 250;
const RESPONSE_MARGIN_SHARE = 1 / 4;

/** The client's TLS certificates and key, as PEM. */
export interface ClientTls {
  /** Certificate authorities to trust beside the system's. */
  readonly caCerts: readonly string[];
  /** The client certificate, for an API that requires one. */
  readonly identity: { readonly cert: string; readonly key: string } | null;
}

/** The API endpoint of a node. */
export interface ApiEndpoint {
  /** The name in messages: `host:port`, or the path of a socket. */
  readonly name: string;
  /** `http://host:port`. */
  readonly origin: string;
  /** The path of the Unix socket; null for TCP. */
  readonly socket: string | null;
}

/** Options of {@linkcode createCtlClient}. */
interface CtlClientOptions {
  /** The nodes, in the order in which they are tried. */
  readonly endpoints: readonly ApiEndpoint[];
  /** The token, or null for none. */
  readonly token: string | null;
  /** The cluster that the nodes must belong to. */
  readonly clusterName?: string | null;
  readonly tls: ClientTls;
  /** The timeout of a call, including all retries. */
  readonly timeoutMs: number;
  /** A lower timeout for idempotent calls that are not long, where `timeoutMs` is meant for long work. */
  readonly shortTimeoutMs?: number;
  /** Ends all calls. */
  readonly signal: AbortSignal;
  /** Called before the first retry of a call. */
  readonly onRetry: (why: string) => Promise<void>;
}

/** An HTTP client for the nodes' API. */
export interface CtlClient {
  /** Each node's share of the timeout of a call. */
  readonly nodeTimeoutMs: number;
  /** Whether the nodes are reached by Unix sockets, and so run on this machine. */
  readonly isLocal: boolean;
  /**
   * Tries the nodes in order until one responds.
   *
   * @throws {CommandFailure} When no node responds in time, a node refuses the request, or the response does not fit
   * the schema.
   */
  call<S extends v.GenericSchema>(
    schema: S,
    request: ApiRequest,
  ): Promise<JsonOf<S>>;
  /** Like `call`, for a plain GET request. */
  get<S extends v.GenericSchema>(schema: S, path: string): Promise<JsonOf<S>>;
  /** Closes the connections. */
  close(): void;
}

/** An endpoint with its HTTP client. */
interface EndpointClient extends ApiEndpoint {
  readonly http: Deno.HttpClient;
}

interface ClientState {
  readonly options: CtlClientOptions;
  /** The node that answered last comes first. */
  endpoints: readonly EndpointClient[];
}

interface CallState {
  readonly request: ApiRequest;
  readonly headers: Readonly<Record<string, string>>;
  readonly deadlineMs: number;
  /** No attempt starts with less time left than this, because a definite response would arrive too late. */
  readonly leastMs: number;
  /** The last outcome of each node, by endpoint name. */
  readonly outcomes: Map<string, AttemptOutcome>;
  isUncertain: boolean;
}

function headersFor(
  { token, clusterName }: CtlClientOptions,
  { method, headers = {}, isStream = false }: ApiRequest,
): Record<string, string> {
  const id = crypto.randomUUID();
  return {
    accept: isStream ? "text/event-stream" : "application/json",
    ...headers,
    ...clusterName
      ? { "x-pgraft-cluster": encodeURIComponent(clusterName) }
      : {},
    ...(token === null ? {} : { authorization: `Bearer ${token}` }),
    ...(method === "GET" ? {} : {
      "content-type": "application/json",
      // All retries use the same key, so that the change is applied once.
      "idempotency-key": id,
      // Identifies the request in the nodes' logs.
      "x-request-id": id,
    }),
  };
}

function timeoutOf(
  { timeoutMs, shortTimeoutMs = Infinity }: CtlClientOptions,
  { isIdempotent, isLong }: ApiRequest,
): number {
  return isIdempotent && !isLong
    ? Math.min(timeoutMs, shortTimeoutMs)
    : timeoutMs;
}

function mayRetry(
  outcome: AttemptOutcome,
  { isIdempotent }: ApiRequest,
): boolean {
  switch (outcome.kind) {
    case "unreachable":
      return true;
    case "problem":
      return isRetryableProblem(outcome.problem, isIdempotent);
    case "broken":
    case "timeout":
      return isIdempotent;
    case "answer":
    case "interrupted":
      return false;
  }
}

function isOutcomeUnknown(outcome: AttemptOutcome): boolean {
  return outcome.kind === "problem"
    ? mayHaveHappened(outcome.problem)
    : outcome.kind !== "unreachable";
}

function describeOutcome(outcome: AttemptOutcome): string {
  switch (outcome.kind) {
    case "unreachable":
    case "broken":
      return outcome.reason;
    case "problem":
      return outcome.problem.detail;
    default:
      return "no answer in time";
  }
}

/** Hints for a user who cannot connect to the Unix socket. */
const SOCKET_ADVICE: readonly string[] = [
  "Is the node running? Name its configuration with --config FILE, or its socket with --api PATH",
  "The socket is for the OS user that runs the node, and the group of api.socket_group",
  "To connect over TCP, use --api HOST:PORT and --token-file FILE",
];

function unreachableFailure(callState: CallState): CommandFailure {
  const endpoints = [...callState.outcomes].map(([endpoint, outcome]) =>
    `${endpoint} (${describeOutcome(outcome)})`
  );
  return new CommandFailure(
    `No node could be reached at ${endpoints.join(", ")}`,
    EXIT.failure,
    [...callState.outcomes.keys()].some((endpoint) => endpoint.startsWith("/"))
      ? SOCKET_ADVICE
      : [
        "Start one with pgraft serve, or name a node's api.advertise with --api HOST:PORT or PGRAFT_API",
      ],
    "unreachable",
  );
}

/** Chooses the error to report. One node's error response is more useful than another node's timeout. */
function failureFor(caller: ClientState, callState: CallState): CommandFailure {
  const { request, outcomes } = callState;
  const isRead = request.method === "GET";
  if (callState.isUncertain && !isRead) return uncertainFailure(callState);
  for (const [endpoint, outcome] of outcomes) {
    if (outcome.kind !== "problem") continue;
    return toApiFailure(outcome.problem, endpoint);
  }
  const states = [...outcomes.values()];
  if (states.every(({ kind }) => kind === "unreachable")) {
    return unreachableFailure(callState);
  }
  return timeoutFailure(caller, callState);
}

function timeoutFailure(
  caller: ClientState,
  callState: CallState,
): CommandFailure {
  const endpoints = [...callState.outcomes].map(([endpoint, outcome]) =>
    `${endpoint}: ${describeOutcome(outcome)}`
  );
  const limit = formatDuration(timeoutOf(caller.options, callState.request));
  const isBroken = [...callState.outcomes.values()]
    .every(({ kind }) => kind === "broken" || kind === "unreachable");
  return new CommandFailure(
    `No node answered within ${limit}`,
    isBroken ? EXIT.failure : EXIT.unknown,
    [...endpoints, "Allow more with --timeout"],
  );
}

function uncertainFailure(callState: CallState): CommandFailure {
  const endpoints = [...callState.outcomes].map(([endpoint, outcome]) =>
    `${endpoint}: ${describeOutcome(outcome)}`
  );
  return new CommandFailure(
    "No node gave a definite response, so it is not known whether this happened",
    EXIT.unknown,
    [...endpoints, checkHint(callState.request), ...changeHints(callState)],
  );
}

/** Returns the hint on how to find out the outcome of a change. Reads and local requests have none. */
function changeHints({ request, headers }: CallState): string[] {
  if (request.method === "GET" || request.isLocal) return [];
  const command = `pgraft ctl change ${headers["idempotency-key"]}`;
  return [
    `Whether it happened: ${command} (--cancel prevents it from happening later)`,
  ];
}

function checkHint({ checkCommand }: ApiRequest): string {
  const look = "Check the result before you retry";
  return checkCommand === undefined ? look : `${look}: ${checkCommand}`;
}

function interruption(callState: CallState): CommandFailure {
  const { request } = callState;
  const isRead = request.method === "GET";
  return new CommandFailure(
    isRead ? "Interrupted" : "Interrupted; the change may have been applied",
    EXIT.interrupted,
    [
      ...(request.checkCommand === undefined ? [] : [checkHint(request)]),
      ...changeHints(callState),
    ],
  );
}

/** Tries each node once. Returns null if no node gave a final result. */
async function tryEachNode(
  caller: ClientState,
  callState: CallState,
): Promise<{ readonly body: unknown } | null> {
  const { request, headers, outcomes } = callState;
  const { endpoints, options: { signal } } = caller;
  for (const [at, endpoint] of endpoints.entries()) {
    const { name, origin, http } = endpoint;
    const leftMs = callState.deadlineMs - performance.now();
    if (leftMs <= callState.leastMs) return null;
    // If such a request may have been applied, no other node is tried. So the first gets all the time.
    const isOnly = request.isLong || !request.isIdempotent;
    const limitMs = isOnly ? leftMs : leftMs / (endpoints.length - at);
    const attempt = { origin, http, headers, limitMs, signal };
    const outcome = await sendOnce(attempt, request);
    if (outcome.kind === "answer") {
      caller.endpoints = [
        endpoint,
        ...endpoints.filter((one) => one !== endpoint),
      ];
      return { body: outcome.body };
    }
    if (outcome.kind === "interrupted") throw interruption(callState);
    // For a read, keep the node's earlier error: it is more useful than a timeout of the last attempt.
    const isSilence = outcome.kind === "timeout" && request.method === "GET";
    if (!isSilence || !outcomes.has(name)) outcomes.set(name, outcome);
    const wasUncertain = callState.isUncertain && request.method !== "GET";
    callState.isUncertain ||= isOutcomeUnknown(outcome);
    if (mayRetry(outcome, request)) continue;
    if (outcome.kind !== "problem") throw failureFor(caller, callState);
    if (wasUncertain && !coversEarlierAttempts(outcome.problem)) {
      throw uncertainFailure(callState);
    }
    const failure = toApiFailure(outcome.problem, name);
    throw isOutcomeUnknown(outcome)
      ? failure.with(changeHints(callState))
      : failure;
  }
  return null;
}

/** Validates a successful response. A change with an unreadable response must not look like a refused one. */
function validate<S extends v.GenericSchema>(
  schema: S,
  body: unknown,
  callState: CallState,
): JsonOf<S> {
  const { method, path } = callState.request;
  try {
    return validateResponse(schema, body, `The response to ${method} ${path}`);
  } catch (error) {
    if (method === "GET") throw error;
    throw new CommandFailure(messageOf(error), EXIT.unknown, [
      checkHint(callState.request),
      ...changeHints(callState),
    ]);
  }
}

async function call<S extends v.GenericSchema>(
  caller: ClientState,
  schema: S,
  request: ApiRequest,
): Promise<JsonOf<S>> {
  const { signal, onRetry } = caller.options;
  const timeoutMs = timeoutOf(caller.options, request);
  const callState: CallState = {
    request,
    headers: headersFor(caller.options, request),
    deadlineMs: performance.now() + timeoutMs,
    leastMs: request.method === "GET" ? 0 : responseMarginMs(timeoutMs),
    outcomes: new Map(),
    isUncertain: false,
  };
  for (let round = 1;; round++) {
    const answer = await tryEachNode(caller, callState);
    if (answer !== null) return validate(schema, answer.body, callState);
    const outcomes = [...callState.outcomes.values()];
    const isNobody = outcomes.every(({ kind }) => kind === "unreachable");
    const leftMs = callState.deadlineMs - performance.now();
    if (isNobody || leftMs <= callState.leastMs) {
      throw failureFor(caller, callState);
    }
    const why = outcomes.find(({ kind }) => kind !== "unreachable");
    if (round === 1 && why !== undefined) {
      await onRetry(describeOutcome(why));
    }
    const pauseMs = backoffMs(round, RETRY_PAUSE);
    await pause(systemClock(), Math.min(pauseMs, leftMs), signal);
    if (signal.aborted) throw interruption(callState);
  }
}

function openShortPath(socket: string): SocketPath {
  try {
    return openSocketPath(socket);
  } catch (error) {
    throw new CommandFailure(
      `The socket ${socket} cannot be reached: ${messageOf(error)}`,
      EXIT.failure,
      SOCKET_ADVICE,
      "unreachable",
    );
  }
}

/**
 * Makes a client.
 *
 * @param options The endpoints, credentials and timeout.
 * @returns The client. The caller must close it.
 */
export function createCtlClient(options: CtlClientOptions): CtlClient {
  const { endpoints, tls: { caCerts, identity }, timeoutMs } = options;
  const common = {
    // Over HTTP/2 the platform's client stalls for 40 ms in bodies over 1 KiB.
    http2: false,
    caCerts: [...caCerts],
    ...(identity ?? {}),
  };
  const overTcp = Deno.createHttpClient(common);
  const held: Disposable[] = [overTcp];
  const lines = endpoints.map((endpoint): EndpointClient => {
    if (endpoint.socket === null) return { ...endpoint, http: overTcp };
    const short = openShortPath(endpoint.socket);
    const http = Deno.createHttpClient({
      ...common,
      proxy: { transport: "unix", path: short.path },
    });
    held.push(http, short);
    return { ...endpoint, http };
  });
  const caller: ClientState = { options, endpoints: lines };
  return {
    nodeTimeoutMs: timeoutMs / endpoints.length,
    isLocal: endpoints.every(({ socket }) => socket !== null),
    call: (schema, request) => call(caller, schema, request),
    get: (schema, path) =>
      call(caller, schema, { method: "GET", path, isIdempotent: true }),
    close: () => held.forEach((one) => one[Symbol.dispose]()),
  };
}

/** A request to a node's API. */
interface ApiRequest {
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
type AttemptOutcome =
  | { readonly kind: "answer"; readonly body: unknown }
  | { readonly kind: "problem"; readonly problem: ProblemResponse }
  /** No connection was established, so the request had no effect. */
  | { readonly kind: "unreachable"; readonly reason: string }
  /** The connection broke, or the response was unreadable. */
  | { readonly kind: "broken"; readonly reason: string }
  | { readonly kind: "timeout" }
  | { readonly kind: "interrupted" };

/**
 * Returns the part of a timeout that is reserved for the response.
 *
 * @param limitMs The whole timeout.
 */
function responseMarginMs(limitMs: number): number {
  return Math.min(RESPONSE_MARGIN_MS, limitMs * RESPONSE_MARGIN_SHARE);
}

/** Where and how to send a request. */
interface RequestAttempt {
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
function sendOnce(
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

/** A newer node may send a state that this version does not know, or a number outside today's range. */
function isTolerated({ kind, type, input }: v.BaseIssue<unknown>): boolean {
  return kind === "validation" ||
    type === "picklist" && typeof input === "string";
}

/**
 * Checks a response against its schema.
 *
 * @param schema The schema.
 * @param body The parsed JSON.
 * @param what Names the response in the error.
 * @returns The same object, so that `--json` prints unknown fields too.
 * @throws {CommandFailure} When a field is missing or has another type. The message omits the value: it may be a secret.
 */
function validateResponse<S extends v.GenericSchema>(
  schema: S,
  body: unknown,
  what: string,
): JsonOf<S> {
  const issue = v.safeParse(schema, body).issues?.find((one) =>
    !isTolerated(one)
  );
  if (!issue) return body as JsonOf<S>;
  const fault = issue.input === undefined
    ? "is missing"
    : `is not of type ${issue.expected}`;
  throw new CommandFailure(
    `${what} has an unexpected format: ${
      v.getDotPath(issue) ?? "the body"
    } ${fault}`,
    EXIT.failure,
    ["Check that the address is a pgraft node, and use the ctl of that node's version"],
  );
}

/** Parses and validates the data of a server-sent event. */
export function parseEventData<S extends v.GenericSchema>(
  schema: S,
  { event, data }: StreamEvent,
): JsonOf<S> {
  return validateResponse(schema, parseJsonBody(data), `The event "${event}"`);
}

/** Returns undefined if the text is not JSON. */
function parseJsonBody(text: string): unknown {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/**
 * Formats a URL query string.
 *
 * @param fields The parameters. Null values are omitted.
 * @returns The query with its question mark, or an empty string.
 */
export function formatQuery(
  fields: Readonly<Record<string, string | null>>,
): string {
  const given = Object.entries(fields).flatMap(([name, text]) =>
    text === null ? [] : [[name, text]]
  );
  return given.length === 0 ? "" : `?${new URLSearchParams(given)}`;
}
