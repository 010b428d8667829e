import {
  formatDuration,
  messageOf,
  openSocketPath,
  type SocketPath,
} from "../../base/mod.ts";
import { CommandFailure, EXIT } from "../exit_codes.ts";
import {
  answerTimeMs,
  type ApiRequest,
  type Outcome,
  sendOnce,
} from "./attempt.ts";
import { pause } from "./pause.ts";
import { failureOf, mayAskAgain, mayHaveHappened } from "./problem.ts";

/** The pause after the first round of all addresses; it doubles with each. */
const FIRST_PAUSE_MS = 50;
/** The longest pause between two rounds. */
const MAX_PAUSE_MS = 1000;

/** The client's TLS certificates and key, as PEM. */
export interface ClientTls {
  /** Certificate authorities to trust beside the system's. */
  readonly caCerts: readonly string[];
  /** The client certificate, for an API that requires one. */
  readonly identity: { readonly cert: string; readonly key: string } | null;
}

/** The API endpoint of a node. */
export interface Place {
  /** The name in messages: `host:port`, or the path of a socket. */
  readonly name: string;
  /** `http://host:port`. */
  readonly origin: string;
  /** The path of the Unix socket; null for TCP. */
  readonly socket: string | null;
}

/** Options of {@linkcode createClient}. */
export interface ClientOptions {
  /** The nodes, in the order in which they are tried. */
  readonly places: readonly Place[];
  /** The token, or null for none. */
  readonly token: string | null;
  readonly tls: ClientTls;
  /** The timeout of a call, including all retries. */
  readonly timeoutMs: number;
  /** Ends all calls. */
  readonly signal: AbortSignal;
  /** Called before the first retry of a call. */
  readonly onRepeat: (why: string) => Promise<void>;
}

/** An HTTP client for the nodes' API. */
export interface Client {
  /** Each node's share of the timeout of a call. */
  readonly patienceMs: number;
  /**
   * Tries the nodes in order until one responds.
   *
   * @throws {CommandFailure} When no node responds in time, or a node refuses the request.
   */
  call(request: ApiRequest): Promise<unknown>;
  /** Closes the connections. */
  close(): void;
}

/** An endpoint with its HTTP client. */
interface Line extends Place {
  readonly http: Deno.HttpClient;
}

interface Caller {
  readonly options: ClientOptions;
  /** The node that answered last comes first. */
  lines: readonly Line[];
}

interface Calling {
  readonly request: ApiRequest;
  readonly headers: Readonly<Record<string, string>>;
  readonly deadlineMs: number;
  /** No attempt starts with less time left than this, because a definite response would arrive too late. */
  readonly leastMs: number;
  /** The last outcome of each node, by endpoint name. */
  readonly outcomes: Map<string, Outcome>;
  isUncertain: boolean;
}

function headersFor(
  token: string | null,
  { method, headers = {}, isStream = false }: ApiRequest,
): Record<string, string> {
  const id = crypto.randomUUID();
  return {
    accept: isStream ? "text/event-stream" : "application/json",
    ...headers,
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

function mayRepeat(outcome: Outcome, { happensOnce }: ApiRequest): boolean {
  switch (outcome.kind) {
    case "unreachable":
      return true;
    case "problem":
      return mayAskAgain(outcome.problem, happensOnce);
    case "broken":
    case "timeout":
      return happensOnce;
    case "answer":
    case "interrupted":
      return false;
  }
}

function leavesDoubt(outcome: Outcome): boolean {
  return outcome.kind === "problem"
    ? mayHaveHappened(outcome.problem)
    : outcome.kind !== "unreachable";
}

function outcomeWords(outcome: Outcome): string {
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

function unreachableFailure(calling: Calling): CommandFailure {
  const places = [...calling.outcomes].map(([place, outcome]) =>
    `${place} (${outcomeWords(outcome)})`
  );
  return new CommandFailure(
    `No node could be reached at ${places.join(", ")}`,
    EXIT.failure,
    [...calling.outcomes.keys()].some((place) => place.startsWith("/"))
      ? SOCKET_ADVICE
      : [
        "Start one with pgraft serve, or name a node's api.advertise with --api HOST:PORT or PGRAFT_API",
      ],
  );
}

/** Chooses the error to report. One node's error response is more useful than another node's timeout. */
function failureFor(caller: Caller, calling: Calling): CommandFailure {
  const { request, outcomes } = calling;
  const isRead = request.method === "GET";
  if (calling.isUncertain && !isRead) return uncertainFailure(calling);
  for (const [place, outcome] of outcomes) {
    if (outcome.kind !== "problem") continue;
    return failureOf(outcome.problem, place);
  }
  const states = [...outcomes.values()];
  if (states.every(({ kind }) => kind === "unreachable")) {
    return unreachableFailure(calling);
  }
  return silentFailure(caller, calling);
}

function silentFailure(caller: Caller, calling: Calling): CommandFailure {
  const places = [...calling.outcomes].map(([place, outcome]) =>
    `${place}: ${outcomeWords(outcome)}`
  );
  const limit = formatDuration(caller.options.timeoutMs);
  const isBroken = [...calling.outcomes.values()]
    .every(({ kind }) => kind === "broken" || kind === "unreachable");
  return new CommandFailure(
    `No node answered within ${limit}`,
    isBroken ? EXIT.failure : EXIT.unknown,
    [...places, "Allow more with --timeout"],
  );
}

function uncertainFailure(calling: Calling): CommandFailure {
  const places = [...calling.outcomes].map(([place, outcome]) =>
    `${place}: ${outcomeWords(outcome)}`
  );
  return new CommandFailure(
    "No node gave a definite response, so it is not known whether this happened",
    EXIT.unknown,
    [...places, lookWords(calling.request), ...changeWords(calling)],
  );
}

/** Returns the hint on how to find out the outcome of a change. Reads and local requests have none. */
function changeWords({ request, headers }: Calling): string[] {
  if (request.method === "GET" || request.isLocal) return [];
  const command = `pgraft ctl change ${headers["idempotency-key"]}`;
  return [
    `Whether it happened: ${command} (--cancel prevents it from happening later)`,
  ];
}

function lookWords({ lookWith }: ApiRequest): string {
  const look = "Check the result before you retry";
  return lookWith === undefined ? look : `${look}: ${lookWith}`;
}

function interruption(calling: Calling): CommandFailure {
  const { request } = calling;
  const isRead = request.method === "GET";
  return new CommandFailure(
    isRead ? "Interrupted" : "Interrupted; the change may have been applied",
    EXIT.interrupted,
    [
      ...(request.lookWith === undefined ? [] : [lookWords(request)]),
      ...changeWords(calling),
    ],
  );
}

/** Tries each node once. Returns null if no node gave a final result. */
async function askRound(
  caller: Caller,
  calling: Calling,
): Promise<{ readonly body: unknown } | null> {
  const { request, headers, outcomes } = calling;
  const { lines, options: { signal } } = caller;
  for (const [at, line] of lines.entries()) {
    const { name, origin, http } = line;
    const leftMs = calling.deadlineMs - performance.now();
    if (leftMs <= calling.leastMs) return null;
    // If such a request may have been applied, no other node is tried. So the first gets all the time.
    const isOnly = request.isLong || !request.happensOnce;
    const limitMs = isOnly ? leftMs : leftMs / (lines.length - at);
    const attempt = { origin, http, headers, limitMs, signal };
    const outcome = await sendOnce(attempt, request);
    if (outcome.kind === "answer") {
      caller.lines = [line, ...lines.filter((one) => one !== line)];
      return { body: outcome.body };
    }
    if (outcome.kind === "interrupted") throw interruption(calling);
    // For a read, keep the node's earlier error: it is more useful than a timeout of the last attempt.
    const isSilence = outcome.kind === "timeout" && request.method === "GET";
    if (!isSilence || !outcomes.has(name)) outcomes.set(name, outcome);
    calling.isUncertain ||= leavesDoubt(outcome);
    if (mayRepeat(outcome, request)) continue;
    if (outcome.kind !== "problem") throw failureFor(caller, calling);
    const failure = failureOf(outcome.problem, name);
    throw leavesDoubt(outcome) ? failure.with(changeWords(calling)) : failure;
  }
  return null;
}

async function call(caller: Caller, request: ApiRequest): Promise<unknown> {
  const { token, timeoutMs, signal, onRepeat } = caller.options;
  const calling: Calling = {
    request,
    headers: headersFor(token, request),
    deadlineMs: performance.now() + timeoutMs,
    leastMs: request.method === "GET" ? 0 : answerTimeMs(timeoutMs),
    outcomes: new Map(),
    isUncertain: false,
  };
  let pauseMs = FIRST_PAUSE_MS;
  for (;;) {
    const answer = await askRound(caller, calling);
    if (answer !== null) return answer.body;
    const outcomes = [...calling.outcomes.values()];
    const isNobody = outcomes.every(({ kind }) => kind === "unreachable");
    const leftMs = calling.deadlineMs - performance.now();
    if (isNobody || leftMs <= calling.leastMs) {
      throw failureFor(caller, calling);
    }
    const why = outcomes.find(({ kind }) => kind !== "unreachable");
    if (pauseMs === FIRST_PAUSE_MS && why !== undefined) {
      await onRepeat(outcomeWords(why));
    }
    await pause(Math.min(pauseMs, leftMs), signal);
    if (signal.aborted) throw interruption(calling);
    pauseMs = Math.min(pauseMs * 2, MAX_PAUSE_MS);
  }
}

function shortened(socket: string): SocketPath {
  try {
    return openSocketPath(socket);
  } catch (error) {
    throw new CommandFailure(
      `The socket ${socket} cannot be reached: ${messageOf(error)}`,
      EXIT.failure,
      SOCKET_ADVICE,
    );
  }
}

/**
 * Makes a client.
 *
 * @param options The endpoints, credentials and timeout.
 * @returns The client. The caller must close it.
 */
export function createClient(options: ClientOptions): Client {
  const { places, tls: { caCerts, identity }, timeoutMs } = options;
  const common = {
    // Over HTTP/2 the platform's client stalls for 40 ms in bodies over 1 KiB.
    http2: false,
    caCerts: [...caCerts],
    ...(identity ?? {}),
  };
  const overTcp = Deno.createHttpClient(common);
  const held: Disposable[] = [overTcp];
  const lines = places.map((place): Line => {
    if (place.socket === null) return { ...place, http: overTcp };
    const short = shortened(place.socket);
    const http = Deno.createHttpClient({
      ...common,
      proxy: { transport: "unix", path: short.path },
    });
    held.push(http, short);
    return { ...place, http };
  });
  const caller: Caller = { options, lines };
  return {
    patienceMs: timeoutMs / places.length,
    call: (request) => call(caller, request),
    close: () => held.forEach((one) => one[Symbol.dispose]()),
  };
}
