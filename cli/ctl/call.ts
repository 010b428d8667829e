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
import { backoffMs, type Clock, messageOf, pause, withDeadline } from "../../base/mod.ts";
import { NAMES_HEADER } from "../../server/platform/http/contract.ts";
import type { CommandFailure } from "../framework/failure.ts";
import { ApiFailure } from "./api_failure.ts";
import {
  attemptLines,
  interruptedFailure,
  outcomeLookupHints,
  summarizeAttempts,
  unknownOutcomeFailure,
} from "./call_failure.ts";
import { type ApiRequest, isChange, type SentRequest } from "./request.ts";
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
export interface CtlCallOptions {
  readonly token: string | null;
  /** The cluster that the nodes must belong to. */
  readonly clusterName: string | null;
  /** The timeout of a call, including all retries. */
  readonly timeoutMs: number;
  /** A shorter timeout for quick idempotent calls, in commands whose `timeoutMs` covers long work. */
  readonly shortTimeoutMs: number;
  readonly clock: Clock;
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

/** A successful response, and the node that sent it. */
interface CallResult {
  readonly endpoint: Endpoint;
  readonly body: unknown;
}

/** Whether a request may have been applied although the attempt failed. */
function mayHaveHappened(attempt: FailedAttempt): boolean {
  // The request was never sent.
  if (attempt.kind === "unreachable") return false;
  // After a timeout or a broken connection, it may be only the response that was lost.
  if (attempt.kind !== "problem") return true;

  // A proxy's response has no error code. It may report a server error after it has forwarded the request.
  const { code, status } = attempt.problem;
  const isFromProxy = code === "";
  return isFromProxy ? status >= 500 : UNCERTAIN_CODES.has(code);
}

/** Whether another attempt is both safe and useful. */
function mayRetry(attempt: FailedAttempt, { isIdempotent = false }: ApiRequest): boolean {
  // This check must come first: the cases below assume that the attempt had no effect.
  if (mayHaveHappened(attempt)) return isIdempotent;
  // A temporary refusal may pass. Any other would only be repeated.
  if (attempt.kind === "problem") return NO_EFFECT_CODES.has(attempt.problem.code);
  // The node was unreachable, but another one may respond.
  return true;
}

/** Whether a request should be answered quickly, and can safely be abandoned in order to try another node. */
function isQuickAndRepeatable({ isIdempotent = false, isLong = false }: ApiRequest): boolean {
  return isIdempotent && !isLong;
}

/** The part of a timeout that is reserved for the response. */
function responseMarginMs(limitMs: number): number {
  return Math.min(RESPONSE_MARGIN_MS, limitMs * RESPONSE_MARGIN_SHARE);
}

/** One request, with all its attempts. The timeout starts at construction, so call `run` at once, and only once. */
export class Call {
  readonly #request: SentRequest;
  readonly #timeoutMs: number;
  readonly #deadlineMs: number;
  /** The last failed attempt of each node, by name. */
  readonly #failures = new Map<string, FailedAttempt>();
  /** Whether an attempt of a change may have been applied. Once set, it is never cleared. */
  #isUncertain = false;

  constructor(
    private readonly options: CtlCallOptions,
    private readonly endpoints: readonly Endpoint[],
    request: ApiRequest,
  ) {
    const { clock, timeoutMs, shortTimeoutMs } = options;
    this.#request = { ...request, idempotencyKey: crypto.randomUUID() };
    this.#timeoutMs = isQuickAndRepeatable(request) ? Math.min(timeoutMs, shortTimeoutMs) : timeoutMs;
    this.#deadlineMs = clock.nowMs() + this.#timeoutMs;
  }

  /** Tries all nodes in rounds until the deadline, and returns the first successful response after validating it. */
  async run(schema: v.GenericSchema): Promise<CallResult> {
    const { clock, signal, onRetry } = this.options;
    for (let round = 1;; round++) {
      const result = await this.#tryEachNode();
      if (result !== null) return { ...result, body: this.#validate(schema, result.body) };

      // Another round is worthwhile only if some node is up, and may be waiting for an election.
      const reached = this.#failures.values().find(({ kind }) => kind !== "unreachable");
      const remainingMs = this.#deadlineMs - clock.nowMs();
      if (!reached || !this.#allowsAttempt(remainingMs)) throw this.#failure();

      if (round === 1) await onRetry(reached.reason);
      await pause(clock, Math.min(backoffMs(round, RETRY_PAUSE), remainingMs), signal);
      if (signal.aborted) throw interruptedFailure(this.#request);
    }
  }

  /** Whether the response to another attempt could arrive in the remaining time. */
  #allowsAttempt(remainingMs: number): boolean {
    const marginMs = isChange(this.#request) ? responseMarginMs(this.#timeoutMs) : 0;
    return remainingMs > marginMs;
  }

  /** Runs one round. Returns null if no node has succeeded, and throws at a failure that must not be retried. */
  async #tryEachNode(): Promise<CallResult | null> {
    // A long or non-idempotent request gets all the remaining time. Others share it among the remaining nodes.
    const sharesTimeout = isQuickAndRepeatable(this.#request);
    for (const [index, endpoint] of this.endpoints.entries()) {
      const remainingMs = this.#deadlineMs - this.options.clock.nowMs();
      if (!this.#allowsAttempt(remainingMs)) break;

      const limitMs = sharesTimeout ? remainingMs / (this.endpoints.length - index) : remainingMs;
      const outcome = await this.#attempt(endpoint, limitMs);
      if (outcome.kind === "success") return { endpoint, body: outcome.body };
      if (!mayRetry(outcome, this.#request)) this.#failWith(endpoint, outcome);
      this.#recordFailure(endpoint, outcome);
    }
    return null;
  }

  #recordFailure({ name }: Endpoint, attempt: FailedAttempt): void {
    // For a read, keep the node's earlier error: it is more useful than a timeout of the last attempt.
    if (!isChange(this.#request) && attempt.kind === "timeout" && this.#failures.has(name)) return;

    this.#failures.set(name, attempt);
    if (isChange(this.#request) && mayHaveHappened(attempt)) this.#isUncertain = true;
  }

  /** Ends the call after an attempt that must not be retried. */
  #failWith(endpoint: Endpoint, attempt: FailedAttempt): never {
    if (attempt.kind === "problem") {
      // A refusal does not usually prove that an earlier attempt had no effect. A failed precondition does: the state
      // machine checks it only after it has looked for an applied change with the same idempotency key.
      const coversAllAttempts = !this.#isUncertain || attempt.problem.code === "precondition_failed";
      const hints = mayHaveHappened(attempt) ? outcomeLookupHints(this.#request) : [];
      if (coversAllAttempts) throw new ApiFailure(attempt.problem, endpoint.name, hints);
    }
    this.#recordFailure(endpoint, attempt);
    throw this.#failure();
  }

  /** The failure that sums up all attempts so far. */
  #failure(): CommandFailure {
    if (!this.#isUncertain) return summarizeAttempts(this.#failures, this.#timeoutMs);
    const message = "No node confirmed the request, so it is not known whether the change was applied";
    return unknownOutcomeFailure(this.#request, message, attemptLines(this.#failures));
  }

  #headers(limitMs: number): Record<string, string> {
    const { token, clusterName } = this.options;
    const headers: Record<string, string> = {
      accept: this.#request.isStream ? "text/event-stream" : "application/json",
      [NAMES_HEADER]: "1",
      ...this.#request.headers,
    };
    if (clusterName) headers["x-pgraft-cluster"] = encodeURIComponent(clusterName);
    if (token) headers["authorization"] = `Bearer ${token}`;
    if (isChange(this.#request)) {
      headers["content-type"] = "application/json";
      headers["idempotency-key"] = this.#request.idempotencyKey;
      // Identifies the request in the nodes' logs.
      headers["x-request-id"] = this.#request.idempotencyKey;
      headers[TIMEOUT_HEADER] = String(Math.floor(limitMs - responseMarginMs(limitMs)));
    }
    return headers;
  }

  /** Sends the request to one node. Failures are returned as outcomes; only Ctrl-C throws. */
  #attempt({ origin, http }: Endpoint, limitMs: number): Promise<AttemptOutcome> {
    const { clock, signal: interrupt } = this.options;
    const { method, path, body = null, isStream } = this.#request;
    const headers = this.#headers(limitMs);
    return withDeadline(clock, limitMs, interrupt, async (signal) => {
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
        return isStream && response.ok ? { kind: "success", body: response.body } : await readResponse(response);
      } catch (error) {
        if (interrupt.aborted) throw interruptedFailure(this.#request);
        return signal.aborted ? { kind: "timeout", reason: "timed out" } : classifyFetchError(error);
      }
    });
  }

  /** Validates a response. A change with a malformed response may have been applied, so its outcome is unknown. */
  #validate(schema: v.GenericSchema, body: unknown): unknown {
    const { method, path } = this.#request;
    try {
      return validateResponse(schema, body, `The response to ${method} ${path}`);
    } catch (error) {
      throw isChange(this.#request) ? unknownOutcomeFailure(this.#request, messageOf(error)) : error;
    }
  }
}
