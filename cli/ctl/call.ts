/**
 * Sends one API request, with retries across nodes.
 *
 * A request is retried only if that is safe: either the failed attempt certainly had no effect, or the request is
 * idempotent. Once an attempt of a change may have been applied, a later error no longer proves that nothing
 * happened, so the call reports an unknown outcome instead.
 *
 * @module
 */
import * as v from "valibot";
import { backoffMs, formatDuration, messageOf, pause, systemClock, withDeadline } from "../../base/mod.ts";
import { NAMES_HEADER } from "../../server/platform/http/contract.ts";
import { CommandFailure, EXIT } from "../framework/failure.ts";
import { compact } from "../framework/text.ts";
import { ApiFailure, SOCKET_ADVICE } from "./api_failure.ts";
import type { ApiRequest } from "./request.ts";
import {
  type AttemptOutcome,
  classifyFetchError,
  type FailedAttempt,
  parseJsonBody,
  readResponse,
  validateResponse,
} from "./response.ts";

/** The pause between two rounds over all addresses. */
const RETRY_PAUSE = { firstMs: 50, maxMs: 1000 };

/** The header with the time within which the node must start a change. After that time the node drops the change. */
const TIMEOUT_HEADER = "x-pgraft-timeout-ms";
/** The time reserved for the response to arrive: the lesser of this limit and this share of the timeout. */
const RESPONSE_MARGIN_MS = 250;
const RESPONSE_MARGIN_SHARE = 1 / 4;

/** The codes that mean the request had no effect, so any request can be retried. */
const NO_EFFECT_CODES: ReadonlySet<string> = new Set(["not_leader", "no_quorum", "busy"]);

/** The codes that leave the outcome unknown, so only an idempotent request can be retried. */
const UNCERTAIN_CODES: ReadonlySet<string> = new Set(["outcome_unknown", "stopping"]);

/** The header with each member's ID and name. Only printable ASCII is accepted, because names are printed. */
const NAMES = v.array(v.tuple([v.number(), v.pipe(v.string(), v.regex(/^[ -~]+$/))]));

/** The options that apply to every call of a client. */
export interface CallOptions {
  readonly token: string | null;
  /** The cluster that the nodes must belong to. */
  readonly clusterName: string | null;
  /** The timeout of a call, including all retries. */
  readonly timeoutMs: number;
  /** A shorter timeout for quick idempotent calls, in commands whose `timeoutMs` covers long work. */
  readonly shortTimeoutMs: number;
  /** Aborts all calls. */
  readonly signal: AbortSignal;
  /** Called before the first retry of a call. */
  readonly onRetry: (why: string) => Promise<void>;
  /** Called with the members' names, if a response includes them. */
  readonly onNames?: (names: ReadonlyMap<number, string>) => void;
}

/** A connection to one node's API. */
export interface Endpoint {
  /** The name in messages: `host:port`, or the path of a socket. */
  readonly name: string;
  readonly origin: string;
  readonly http: Deno.HttpClient;
}

/** Whether a request may have been applied although the attempt failed. */
function mayHaveHappened(attempt: FailedAttempt): boolean {
  if (attempt.kind !== "problem") return attempt.kind !== "unreachable";
  const { code, status } = attempt.problem;
  return code === "" ? status >= 500 : UNCERTAIN_CODES.has(code);
}

function mayRetry(attempt: FailedAttempt, { isIdempotent = false }: ApiRequest): boolean {
  if (mayHaveHappened(attempt)) return isIdempotent;
  return attempt.kind !== "problem" || NO_EFFECT_CODES.has(attempt.problem.code);
}

/** The part of a timeout that is reserved for the response. */
function responseMarginMs(limitMs: number): number {
  return Math.min(RESPONSE_MARGIN_MS, limitMs * RESPONSE_MARGIN_SHARE);
}

/** One request, with all its attempts. */
export class Call {
  readonly #isChange: boolean;
  readonly #timeoutMs: number;
  readonly #deadlineMs: number;
  /** All retries use the same idempotency key, so that a change is applied once. */
  readonly #idempotencyKey = crypto.randomUUID();
  /** The last failed attempt of each node, by name. */
  readonly #failures = new Map<string, FailedAttempt>();
  /** Whether an attempt of a change may have been applied. */
  #isUncertain = false;

  /** Moves the endpoint that answers to the front of `endpoints`. */
  constructor(
    private readonly options: CallOptions,
    private readonly endpoints: Endpoint[],
    private readonly request: ApiRequest,
  ) {
    const { timeoutMs, shortTimeoutMs } = options;
    this.#isChange = request.method !== "GET";
    this.#timeoutMs = request.isIdempotent && !request.isLong ? Math.min(timeoutMs, shortTimeoutMs) : timeoutMs;
    this.#deadlineMs = performance.now() + this.#timeoutMs;
  }

  /** Tries all nodes in rounds until the deadline, and returns the validated response body. */
  async run(schema: v.GenericSchema): Promise<unknown> {
    const { signal, onRetry } = this.options;
    for (let round = 1;; round++) {
      const success = await this.#tryEachNode();
      if (success !== null) return this.#validate(schema, success.body);

      const reached = this.#failures.values().find(({ kind }) => kind !== "unreachable");
      const leftMs = this.#leftMs();
      // Another round is worthwhile only if some node is up, and may be waiting for an election.
      if (!reached || leftMs === null) throw this.#failure();
      if (round === 1) await onRetry(reached.reason);
      await pause(systemClock(), Math.min(backoffMs(round, RETRY_PAUSE), leftMs), signal);
      if (signal.aborted) throw this.#interruption();
    }
  }

  /** Returns the remaining time; null if the response to another attempt would not arrive before the deadline. */
  #leftMs(): number | null {
    const leftMs = this.#deadlineMs - performance.now();
    const marginMs = this.#isChange ? responseMarginMs(this.#timeoutMs) : 0;
    return leftMs > marginMs ? leftMs : null;
  }

  /** Returns null if no node gave a final result. */
  async #tryEachNode(): Promise<{ readonly body: unknown } | null> {
    const request = this.request;
    const endpoints = [...this.endpoints];
    for (const [index, endpoint] of endpoints.entries()) {
      const { name } = endpoint;
      const leftMs = this.#leftMs();
      if (leftMs === null) return null;
      // A long or non-idempotent request gets all the remaining time. Others share it among the remaining nodes.
      const getsWholeTimeout = request.isLong || !request.isIdempotent;
      const outcome = await this.#attempt(endpoint, getsWholeTimeout ? leftMs : leftMs / (endpoints.length - index));

      if (outcome.kind === "answer") {
        // Later calls try this node first.
        this.endpoints.sort((a, b) => Number(b === endpoint) - Number(a === endpoint));
        return outcome;
      }

      // For a read, keep the node's earlier error: it is more useful than a timeout of the last attempt.
      if (this.#isChange || outcome.kind !== "timeout" || !this.#failures.has(name)) this.#failures.set(name, outcome);
      const wasUncertain = this.#isUncertain;
      this.#isUncertain ||= this.#isChange && mayHaveHappened(outcome);
      if (mayRetry(outcome, request)) continue;

      // The state machine checks a precondition after it has looked up the idempotency key, so that refusal covers the
      // earlier attempts too. Any other refusal can come before the lookup.
      if (outcome.kind !== "problem") throw this.#failure();
      if (wasUncertain && outcome.problem.code !== "precondition_failed") throw this.#failure();
      throw new ApiFailure(outcome.problem, name, mayHaveHappened(outcome) ? this.#changeHints() : []);
    }
    return null;
  }

  #headers(limitMs: number): Record<string, string> {
    const { token, clusterName } = this.options;
    const headers: Record<string, string> = {
      accept: this.request.isStream ? "text/event-stream" : "application/json",
      [NAMES_HEADER]: "1",
      ...this.request.headers,
    };
    if (clusterName) headers["x-pgraft-cluster"] = encodeURIComponent(clusterName);
    if (token) headers["authorization"] = `Bearer ${token}`;
    if (this.#isChange) {
      headers["content-type"] = "application/json";
      headers["idempotency-key"] = this.#idempotencyKey;
      // Identifies the request in the nodes' logs.
      headers["x-request-id"] = this.#idempotencyKey;
      headers[TIMEOUT_HEADER] = String(Math.floor(limitMs - responseMarginMs(limitMs)));
    }
    return headers;
  }

  /** Sends the request to one node. Failures are returned as outcomes; only Ctrl-C throws. */
  #attempt({ origin, http }: Endpoint, limitMs: number): Promise<AttemptOutcome> {
    const interrupt = this.options.signal;
    const { method, path, body = null, isStream } = this.request;
    const headers = this.#headers(limitMs);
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
        return signal.aborted ? { kind: "timeout", reason: "no answer in time" } : classifyFetchError(error);
      }
    });
  }

  /** Validates a response. If that of a change is unreadable, the change must not be reported as refused. */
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
    const failures = [...this.#failures];
    const reasons = failures.map(([name, { reason }]) => `${name}: ${reason}`);
    if (this.#isUncertain) {
      return this.#unknownOutcome(
        "No node gave a definite response, so it is not known whether this happened",
        ...reasons,
      );
    }

    for (const [name, attempt] of failures) {
      if (attempt.kind === "problem") return new ApiFailure(attempt.problem, name);
    }

    if (failures.every(([, { kind }]) => kind === "unreachable")) {
      return new CommandFailure(
        `No node could be reached at ${failures.map(([name, { reason }]) => `${name} (${reason})`).join(", ")}`,
        EXIT.failure,
        failures.some(([name]) => name.startsWith("/"))
          ? SOCKET_ADVICE
          : ["Start one with pgraft serve, or name a node's api.advertise with --api HOST:PORT or PGRAFT_API"],
        "unreachable",
      );
    }

    return new CommandFailure(
      `No node answered within ${formatDuration(this.#timeoutMs)}`,
      failures.some(([, { kind }]) => kind === "timeout") ? EXIT.unknown : EXIT.failure,
      [...reasons, "Allow more with --timeout"],
    );
  }

  #unknownOutcome(message: string, ...reasons: string[]): CommandFailure {
    return new CommandFailure(message, EXIT.unknown, [...reasons, this.#checkHint(), ...this.#changeHints()]);
  }

  #interruption(): CommandFailure {
    const hints = this.#changeHints();
    if (this.request.checkCommand) hints.unshift(this.#checkHint());
    return new CommandFailure(
      this.#isChange ? "Interrupted; the change may have been applied" : "Interrupted",
      EXIT.interrupted,
      hints,
    );
  }

  #checkHint(): string {
    return compact(["Check the result before you retry", this.request.checkCommand]).join(": ");
  }

  /** How to find out the outcome of a change. Reads and local requests have none. */
  #changeHints(): string[] {
    if (!this.#isChange || this.request.isLocal) return [];
    return [
      `Whether it happened: pgraft ctl raft change ${this.#idempotencyKey} (--cancel prevents it from happening later)`,
    ];
  }
}
