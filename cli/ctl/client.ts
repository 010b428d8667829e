import * as v from "valibot";
import {
  backoffMs,
  formatDuration,
  messageOf,
  openSocketPath,
  pause,
  readBounded,
  type SocketPath,
  type StreamEvent,
  systemClock,
  type TlsErrorCode,
  tlsErrorCodeOf,
  withDeadline,
} from "../../base/mod.ts";
import { API, type RequestArguments, type RequestTo, type ResponseFrom, type RouteName } from "../../server/api/mod.ts";
import type { ClusterJson } from "../../server/ha/schemas.ts";
import {
  type Contract,
  type JsonOf,
  type Method,
  NAMES_HEADER,
  parseRouteName,
} from "../../server/platform/http/contract.ts";
import { PROBLEM_RESPONSE } from "../../server/platform/http/schemas.ts";
import { CommandFailure, commandFailure, EXIT, type FailureKind } from "../framework/failure.ts";
import { compact } from "../framework/text.ts";

/** The pause between two rounds over all addresses. */
const RETRY_PAUSE = { firstMs: 50, maxMs: 1000 };
/** The maximum size of a response body. */
const MAX_RESPONSE_BYTES = 256 * 1024 * 1024;
/** The header with the time within which the node must start a change. After that time the node drops the change. */
const TIMEOUT_HEADER = "x-pgraft-timeout-ms";
/** The time reserved for the response to arrive: the lesser of this limit and this share of the timeout. */
const RESPONSE_MARGIN_MS = 250;
const RESPONSE_MARGIN_SHARE = 1 / 4;

/** The codes that mean the request had no effect, so any request can be retried. */
const NOTHING_HAPPENED: ReadonlySet<string> = new Set(["not_leader", "no_quorum", "busy"]);

/** The codes that leave the outcome unknown, so only an idempotent request can be retried. */
const UNCERTAIN: ReadonlySet<string> = new Set(["outcome_unknown", "stopping"]);

const EXIT_CODES: ReadonlyMap<string, number> = new Map([["not_leader", EXIT.noLeader], ["no_quorum", EXIT.noLeader], [
  "outcome_unknown",
  EXIT.unknown,
]]);

const KINDS: ReadonlyMap<string, FailureKind> = new Map([["not_found", "not_found"], ["unauthorized", "denied"], [
  "forbidden",
  "denied",
]]);

const ADVICE: ReadonlyMap<string, string> = new Map([
  [
    "unauthorized",
    "Name the file of a token with --token-file or PGRAFT_TOKEN_FILE, or run this on the node itself without --api",
  ],
  ["forbidden", "Use a token with that right, or the node's own socket"],
  ["busy", "Try again in a moment"],
  ["not_leader", "pgraft ctl status shows which members are there"],
  ["no_quorum", "pgraft ctl status shows which members are there"],
  ["outcome_unknown", "The change may have been applied: check before you retry"],
]);

/** Hints for a user who cannot connect to the Unix socket. */
const SOCKET_ADVICE: readonly string[] = [
  "Is the node running? Name its configuration with --config FILE, or its socket with --api PATH",
  "The socket is for root (use sudo), the OS user that runs the node, and the group of api.socket_group",
  "To connect over TCP, use --api HOST:PORT and --token-file FILE",
];

/** Explanations of Deno's TLS handshake errors. These errors occur before the request is sent. */
const TLS_REASONS: Partial<Record<TlsErrorCode, string>> = {
  unknown_issuer: "its certificate is not signed by an authority of --ca-file",
  expired: "its certificate has expired",
  wrong_name: "its certificate is for another name than the address given",
  client_certificate_required: "it asks for a certificate; give --cert-file and --key-file",
  not_tls: "it does not speak TLS; ask http://",
  unexpected_tls: "it speaks HTTPS; give --ca-file, or ask https://",
};

/** An error can also come from a proxy, so no field is required. */
const PROBLEM_BODY = v.partial(PROBLEM_RESPONSE);
const NAMES = v.array(v.tuple([v.number(), v.pipe(v.string(), v.regex(/^[ -~]+$/))]));
type ProblemBody = v.InferOutput<typeof PROBLEM_BODY>;

/** An error response of the API. */
interface ProblemResponse {
  readonly status: number;
  /** The API's error code; empty if the response came from a proxy, not from a node. */
  readonly code: string;
  readonly detail: string;
  readonly body: ProblemBody;
}

export function readProblem(status: number, json: unknown): ProblemResponse {
  const body: ProblemBody = v.is(PROBLEM_BODY, json) ? json : {};
  const detail = body.detail ?? body.title ?? `The response had status ${status} and no details`;
  return { status, code: typeof body.code === "string" ? body.code : "", detail, body };
}

/** Thrown when a node refuses a request. A command that expects the refusal catches it. */
export class ApiFailure extends CommandFailure {
  readonly #address: string;
  readonly #more: readonly string[];

  constructor(readonly problem: ProblemResponse, address: string, more: readonly string[] = []) {
    const { status, code, detail, body } = problem;
    const hints = compact([
      "current" in body && `Current value: ${JSON.stringify(body.current)}`,
      ...more,
      body.leader && `Node ${body.leader.id} leads; try --api ${body.leader.api}`,
      ADVICE.get(code),
      `Reported by ${address}${body.request_id ? `, request ${body.request_id}` : ""}`,
    ]);
    super(`${detail} (${code || status})`, EXIT_CODES.get(code) ?? EXIT.failure, hints, KINDS.get(code));
    this.#address = address;
    this.#more = more;
  }

  /** Adds hints. */
  with(hints: readonly string[]): ApiFailure {
    return new ApiFailure(this.problem, this.#address, [...this.#more, ...hints]);
  }
}

/** The address of a node's API. */
export type ApiAddress = { readonly hostPort: string; readonly scheme: string | null } | { readonly socket: string };

export interface ClientOptions {
  /** The nodes, in the order in which they are tried. */
  readonly addresses: readonly ApiAddress[];
  readonly token: string | null;
  /** The cluster that the nodes must belong to. */
  readonly clusterName: string | null;
  /** Further authorities and a client certificate, as PEM. With any of them, HTTPS is the default. */
  readonly tls: { readonly caCerts?: string[]; readonly cert?: string; readonly key?: string };
  /** The timeout of a call, including all retries. */
  readonly timeoutMs: number;
  /** A shorter timeout for quick idempotent calls, in commands whose `timeoutMs` covers long work. */
  readonly shortTimeoutMs: number;
  /** Ends all calls. */
  readonly signal: AbortSignal;
  /** Called before the first retry of a call. */
  readonly onRetry: (why: string) => Promise<void>;
  /** Called with the members' names, if an answer has them. */
  readonly onNames?: (names: ReadonlyMap<number, string>) => void;
}

interface Endpoint {
  /** The name in messages: `host:port`, or the path of a socket. */
  readonly name: string;
  readonly origin: string;
  readonly http: Deno.HttpClient;
}

/** A request, and the contract's rules for sending it. */
interface ApiRequest extends Pick<Contract, "isIdempotent" | "isLong" | "isLocal"> {
  readonly method: Method;
  /** With its query. */
  readonly path: string;
  readonly body?: string | null;
  /** Whether to return the response body as a stream. */
  readonly isStream?: boolean;
  readonly headers?: Readonly<Record<string, string>>;
  readonly checkCommand?: string | undefined;
}

/** Fills in the path's parameters. The others make the query, except those that are null or false. */
export function requestTo<N extends RouteName>(name: N, request: RequestTo<N> | undefined): ApiRequest {
  const { body: json = {}, ...params }: Readonly<Record<string, unknown>> = request ?? {};
  const { method, path: pattern, pathKeys } = parseRouteName(name);
  const path = pattern.replace(/:(\w+)\*?/g, (_, key) => encodeURIComponent(String(params[key])));
  const query = new URLSearchParams();
  for (const [key, value = null] of Object.entries(params)) {
    if (value !== null && value !== false && !pathKeys.includes(key)) query.set(key, String(value));
  }
  const body = JSON.stringify(json);
  const contract: Contract = API[name];
  return {
    isIdempotent: method === "GET",
    ...contract,
    ...contract.isDryRun?.(body, query) && { isIdempotent: true, isLocal: true },
    method,
    path: query.size === 0 ? path : `${path}?${query}`,
    body: method === "GET" || method === "DELETE" ? null : body,
  };
}

/**
 * An HTTP client for the nodes' API. A call tries the nodes in order until one responds. It throws a
 * {@linkcode CommandFailure} if none does in time, a node refuses, or the response does not fit the schema.
 */
export class CtlClient implements Disposable {
  /** Each node's share of the timeout of a call. */
  readonly nodeTimeoutMs: number;
  /** Whether the nodes are reached by Unix sockets, and so run on this machine. */
  readonly isLocal: boolean;
  readonly #held = new DisposableStack();
  /** The node that answered last comes first. */
  readonly #endpoints: Endpoint[];

  constructor(private readonly options: ClientOptions) {
    const { addresses, timeoutMs } = options;
    const byName = new Map(addresses.map((one) => this.#connect(one)).map((one) => [one.name, one]));
    this.#endpoints = [...byName.values()];
    this.nodeTimeoutMs = timeoutMs / byName.size;
    this.isLocal = addresses.every((one) => "socket" in one);
  }

  #connect(address: ApiAddress): Endpoint {
    const { tls } = this.options;
    const open = (more?: Deno.CreateHttpClientOptions): Deno.HttpClient =>
      // Over HTTP/2 the platform's client stalls for 40 ms in bodies over 1 KiB.
      this.#held.use(Deno.createHttpClient({ http2: false, ...tls, ...more }));
    if ("socket" in address) {
      const { path } = this.#held.use(openShortPath(address.socket));
      return { name: address.socket, origin: "http://localhost", http: open({ proxy: { transport: "unix", path } }) };
    }
    const scheme = address.scheme ?? (Object.keys(tls).length > 0 ? "https" : "http");
    return { name: address.hostPort, origin: `${scheme}://${address.hostPort}`, http: open() };
  }

  /** `checkCommand` shows whether a change was applied. The user is told it if the outcome is unknown. */
  async call<N extends RouteName>(
    name: N,
    ...[request, checkCommand]: RequestArguments<N, [checkCommand?: string]>
  ): Promise<ResponseFrom<N>> {
    const { response }: Contract = API[name];
    const call = new Call(this.options, this.#endpoints, { ...requestTo(name, request), checkCommand });
    return await call.run(response ?? v.unknown()) as ResponseFrom<N>;
  }

  /** Returns the response body as a stream. */
  async stream(path: string, headers = {}): Promise<ReadableStream> {
    const request = { method: "GET", path, headers, isIdempotent: true, isStream: true } as const;
    const body = await new Call(this.options, this.#endpoints, request).run(v.unknown());
    if (body instanceof ReadableStream) return body;
    throw commandFailure("The node answered with no stream");
  }

  cluster(): Promise<ClusterJson> {
    return this.call("GET /v1/cluster");
  }

  [Symbol.dispose](): void {
    this.#held.dispose();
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

/** Why an attempt gave no result. */
type Miss =
  | { readonly kind: "problem"; readonly reason: string; readonly problem: ProblemResponse }
  /**
   * An unreachable node got no request. After a broken connection or an unreadable response, the node may have got it.
   */
  | { readonly kind: "unreachable" | "broken" | "timeout"; readonly reason: string };

type AttemptOutcome = Miss | { readonly kind: "answer"; readonly body: unknown };

/** Whether a request may have been applied although the attempt failed. */
function mayHaveHappened(miss: Miss): boolean {
  if (miss.kind !== "problem") return miss.kind !== "unreachable";
  const { code, status } = miss.problem;
  return code === "" ? status >= 500 : UNCERTAIN.has(code);
}

function mayRetry(miss: Miss, { isIdempotent = false }: ApiRequest): boolean {
  if (mayHaveHappened(miss)) return isIdempotent;
  return miss.kind !== "problem" || NOTHING_HAPPENED.has(miss.problem.code);
}

/** The part of a timeout that is reserved for the response. */
function responseMarginMs(limitMs: number): number {
  return Math.min(RESPONSE_MARGIN_MS, limitMs * RESPONSE_MARGIN_SHARE);
}

/** One request, with all its attempts. */
class Call {
  readonly #isChange: boolean;
  readonly #timeoutMs: number;
  readonly #deadlineMs: number;
  /** All retries use the same idempotency key, so that a change is applied once. */
  readonly #id = crypto.randomUUID();
  /** The last failed attempt of each node, by name. */
  readonly #misses = new Map<string, Miss>();
  /** Whether an attempt of a change may have been applied. */
  #isUncertain = false;

  /** Moves the endpoint that answers to the front of `endpoints`. */
  constructor(
    private readonly options: ClientOptions,
    private readonly endpoints: Endpoint[],
    private readonly request: ApiRequest,
  ) {
    const { timeoutMs, shortTimeoutMs } = options;
    this.#isChange = request.method !== "GET";
    this.#timeoutMs = request.isIdempotent && !request.isLong ? Math.min(timeoutMs, shortTimeoutMs) : timeoutMs;
    this.#deadlineMs = performance.now() + this.#timeoutMs;
  }

  async run(schema: v.GenericSchema): Promise<unknown> {
    const { signal, onRetry } = this.options;
    for (let round = 1;; round++) {
      const answer = await this.#tryEachNode();
      if (answer !== null) return this.#validate(schema, answer.body);
      const reached = this.#misses.values().find(({ kind }) => kind !== "unreachable");
      const leftMs = this.#leftMs();
      if (!reached || leftMs === null) throw this.#failure();
      if (round === 1) await onRetry(reached.reason);
      await pause(systemClock(), Math.min(backoffMs(round, RETRY_PAUSE), leftMs), signal);
      if (signal.aborted) throw this.#interruption();
    }
  }

  /** Null if it is too late for another attempt: the response to a change would not arrive in time. */
  #leftMs(): number | null {
    const leftMs = this.#deadlineMs - performance.now();
    return leftMs > (this.#isChange ? responseMarginMs(this.#timeoutMs) : 0) ? leftMs : null;
  }

  /** Returns null if no node gave a final result. */
  async #tryEachNode(): Promise<{ readonly body: unknown } | null> {
    const request = this.request;
    const endpoints = [...this.endpoints];
    for (const [at, endpoint] of endpoints.entries()) {
      const { name } = endpoint;
      const leftMs = this.#leftMs();
      if (leftMs === null) return null;
      // Such a request is not retried on another node once it may have been applied, so the first gets the whole
      // timeout.
      const isOnly = request.isLong || !request.isIdempotent;
      const outcome = await this.#attempt(endpoint, isOnly ? leftMs : leftMs / (endpoints.length - at));
      if (outcome.kind === "answer") {
        this.endpoints.sort((a, b) => Number(b === endpoint) - Number(a === endpoint));
        return outcome;
      }
      // For a read, keep the node's earlier error: it is more useful than a timeout of the last attempt.
      if (this.#isChange || outcome.kind !== "timeout" || !this.#misses.has(name)) this.#misses.set(name, outcome);
      const wasUncertain = this.#isUncertain;
      this.#isUncertain ||= this.#isChange && mayHaveHappened(outcome);
      if (mayRetry(outcome, request)) continue;
      // The state machine checks a precondition after it has looked up the idempotency key, so that refusal covers the
      // earlier attempts too. Any other refusal can come before the lookup.
      if (outcome.kind !== "problem" || wasUncertain && outcome.problem.code !== "precondition_failed") {
        throw this.#failure();
      }
      throw new ApiFailure(outcome.problem, name, mayHaveHappened(outcome) ? this.#changeHints() : []);
    }
    return null;
  }

  #attempt({ origin, http }: Endpoint, limitMs: number): Promise<AttemptOutcome> {
    const { token, clusterName, signal: interrupt } = this.options;
    const { method, path, body = null, isStream } = this.request;
    const headers = {
      accept: isStream ? "text/event-stream" : "application/json",
      [NAMES_HEADER]: "1",
      ...this.request.headers,
      ...clusterName && { "x-pgraft-cluster": encodeURIComponent(clusterName) },
      ...token && { authorization: `Bearer ${token}` },
      ...this.#isChange && {
        "content-type": "application/json",
        "idempotency-key": this.#id,
        // Identifies the request in the nodes' logs.
        "x-request-id": this.#id,
        [TIMEOUT_HEADER]: String(Math.floor(limitMs - responseMarginMs(limitMs))),
      },
    };
    return withDeadline(systemClock(), limitMs, interrupt, async (signal) => {
      try {
        const response = await fetch(origin + path, {
          method,
          client: http,
          headers,
          redirect: "manual",
          signal,
          body,
        });
        const names = parseJsonBody(response.headers.get(NAMES_HEADER) ?? "");
        if (v.is(NAMES, names)) this.options.onNames?.(new Map(names));
        return isStream && response.ok ? { kind: "answer", body: response.body } : await readResponse(response);
      } catch (error) {
        if (interrupt.aborted) throw this.#interruption();
        return signal.aborted ? { kind: "timeout", reason: "no answer in time" } : missOfError(error);
      }
    });
  }

  /** A change with an unreadable response must not look like a refused one. */
  #validate(schema: v.GenericSchema, body: unknown): unknown {
    const { method, path } = this.request;
    try {
      return validateResponse(schema, body, `The response to ${method} ${path}`);
    } catch (error) {
      throw this.#isChange ? this.#unknownOutcome(messageOf(error)) : error;
    }
  }

  /** Chooses the error to report. One node's error response is more useful than another node's timeout. */
  #failure(): CommandFailure {
    const misses = [...this.#misses];
    const reasons = misses.map(([name, { reason }]) => `${name}: ${reason}`);
    if (this.#isUncertain) {
      return this.#unknownOutcome(
        "No node gave a definite response, so it is not known whether this happened",
        ...reasons,
      );
    }
    for (const [name, miss] of misses) {
      if (miss.kind === "problem") return new ApiFailure(miss.problem, name);
    }
    if (misses.every(([, { kind }]) => kind === "unreachable")) {
      return new CommandFailure(
        `No node could be reached at ${misses.map(([name, { reason }]) => `${name} (${reason})`).join(", ")}`,
        EXIT.failure,
        misses.some(([name]) => name.startsWith("/"))
          ? SOCKET_ADVICE
          : ["Start one with pgraft serve, or name a node's api.advertise with --api HOST:PORT or PGRAFT_API"],
        "unreachable",
      );
    }
    return new CommandFailure(
      `No node answered within ${formatDuration(this.#timeoutMs)}`,
      misses.some(([, { kind }]) => kind === "timeout") ? EXIT.unknown : EXIT.failure,
      [...reasons, "Allow more with --timeout"],
    );
  }

  #unknownOutcome(message: string, ...reasons: string[]): CommandFailure {
    return new CommandFailure(message, EXIT.unknown, [...reasons, this.#checkHint(), ...this.#changeHints()]);
  }

  #interruption(): CommandFailure {
    return new CommandFailure(
      this.#isChange ? "Interrupted; the change may have been applied" : "Interrupted",
      EXIT.interrupted,
      [...this.request.checkCommand ? [this.#checkHint()] : [], ...this.#changeHints()],
    );
  }

  #checkHint(): string {
    return compact(["Check the result before you retry", this.request.checkCommand]).join(": ");
  }

  /** How to find out the outcome of a change. Reads and local requests have none. */
  #changeHints(): string[] {
    if (!this.#isChange || this.request.isLocal) return [];
    return [`Whether it happened: pgraft ctl raft change ${this.#id} (--cancel prevents it from happening later)`];
  }
}

async function readResponse(response: Response): Promise<AttemptOutcome> {
  const bytes = await readBounded(response.body, MAX_RESPONSE_BYTES);
  if (bytes === null) return { kind: "broken", reason: `the answer is larger than ${MAX_RESPONSE_BYTES} bytes` };
  const body = parseJsonBody(new TextDecoder().decode(bytes) || "{}");
  if (!response.ok) {
    const problem = readProblem(response.status, body);
    return { kind: "problem", reason: problem.detail, problem };
  }
  return body === undefined
    ? { kind: "broken", reason: "the response is not JSON; check that this is pgraft's API" }
    : { kind: "answer", body };
}

/** Classifies an error of `fetch`, which has a message but no code. */
function missOfError(error: unknown): Miss {
  const cause = error instanceof Error && error.cause !== undefined ? error.cause : error;
  const message = messageOf(cause);
  const connect = /client error \(Connect\): (.*)$/.exec(message);
  const reason = (connect?.[1] ?? message.replace(/^.*client error \(\w+\): /, "")).replace(
    /^(tcp connect error|dns error): /,
    "",
  ).replace(/ \(os error \d+\)$/, "");
  const isUnreachable = connect !== null || /are blocked$/.test(message);
  const tlsCode = tlsErrorCodeOf(cause);
  const aboutTls = tlsCode && TLS_REASONS[tlsCode];
  return aboutTls
    ? { kind: "unreachable", reason: aboutTls }
    : { kind: isUnreachable ? "unreachable" : "broken", reason };
}

/** A newer node may send a state that this version does not know, or a number outside today's range. */
function isTolerated({ kind, type, input }: v.BaseIssue<unknown>): boolean {
  return kind === "validation" || type === "picklist" && typeof input === "string";
}

/** Throws if a field is missing or has another type. The message omits the value, which may be a secret. */
function validateResponse<S extends v.GenericSchema>(schema: S, body: unknown, what: string): JsonOf<S> {
  const issue = v.safeParse(schema, body).issues?.find((one) => !isTolerated(one));
  if (!issue) return body as JsonOf<S>;
  const fault = issue.input === undefined ? "is missing" : `is not of type ${issue.expected}`;
  throw commandFailure(
    `${what} has an unexpected format: ${v.getDotPath(issue) ?? "the body"} ${fault}`,
    "Check that the address is a pgraft node, and use the ctl of that node's version",
  );
}

/** Parses and validates the data of a server-sent event. */
export function parseEventData<S extends v.GenericSchema>(schema: S, { event, data }: StreamEvent): JsonOf<S> {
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
