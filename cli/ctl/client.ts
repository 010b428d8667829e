import type * as v from "valibot";
import {
  backoffMs,
  formatDuration,
  messageOf,
  openSocketPath,
  pause,
  type SocketPath,
  systemClock,
} from "../../base/mod.ts";
import type { JsonOf } from "../../server/schemas/mod.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import {
  type ApiRequest,
  type AttemptOutcome,
  responseMarginMs,
  sendOnce,
} from "./attempt.ts";
import {
  coversEarlierAttempts,
  isRetryableProblem,
  mayHaveHappened,
  toApiFailure,
} from "./problem.ts";
import { validateResponse } from "./validate.ts";

/** The pause between two rounds over all addresses. */
const RETRY_PAUSE = { firstMs: 50, maxMs: 1000 };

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
export interface CtlClientOptions {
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
