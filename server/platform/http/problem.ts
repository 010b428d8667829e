import { createHash } from "node:crypto";
import type { LeaderHint, ProposeOptions } from "../../../raft/mod.ts";
import type { Right } from "./contract.ts";

/** The header with the client's timeout. Clocks differ, so it is a duration and not a timestamp. */
const TIMEOUT_HEADER = "x-pgraft-timeout-ms";
/** The time limit for committing one step, even if the client would wait longer. */
const STEP_TIMEOUT_MS = 5000;
/** These codes mean that nothing changed, provided that the first step failed. */
const NOTHING_HAPPENED: ReadonlySet<ProblemCode> = new Set(["not_leader", "no_quorum", "busy"]);
/** The size of a short digest. It is part of the format of log entries. */
export const DIGEST_BYTES = 16;

/** The status and title of every problem. */
export const PROBLEM_STATUS = {
  bad_request: [400, "Bad Request"],
  unauthorized: [401, "Unauthorized"],
  forbidden: [403, "Forbidden"],
  not_found: [404, "Not Found"],
  method_not_allowed: [405, "Method Not Allowed"],
  request_timeout: [408, "Request Timeout"],
  conflict: [409, "Conflict"],
  compacted: [410, "Gone"],
  precondition_failed: [412, "Precondition Failed"],
  too_large: [413, "Content Too Large"],
  unsupported_media_type: [415, "Unsupported Media Type"],
  key_reused: [422, "Unprocessable Content"],
  bad_time: [422, "Unprocessable Content"],
  busy: [429, "Too Many Requests"],
  internal: [500, "Internal Server Error"],
  not_leader: [503, "Service Unavailable"],
  no_quorum: [503, "Service Unavailable"],
  stopping: [503, "Service Unavailable"],
  not_done: [503, "Service Unavailable"],
  outcome_unknown: [504, "Gateway Timeout"],
} as const;

/** The machine-readable error code of a failed request. */
export type ProblemCode = keyof typeof PROBLEM_STATUS;

/** The optional parts of a problem. */
interface ProblemOptions extends ErrorOptions {
  /** Fields in addition to those of RFC 9457. */
  readonly extra?: Readonly<Record<string, unknown>>;
  /** Headers in addition to the content type. */
  readonly headers?: Readonly<Record<string, string>>;
  /** The current leader, as a hint for the client. */
  readonly leader?: LeaderHint | null;
}

/** An error that is reported to the client. */
export class Problem extends Error {
  override readonly name = "Problem";
  readonly code: ProblemCode;
  readonly options: ProblemOptions;

  /** Makes a problem. */
  constructor(code: ProblemCode, detail: string, options: ProblemOptions = {}) {
    super(detail, options);
    this.code = code;
    this.options = options;
  }

  get status(): number {
    return PROBLEM_STATUS[this.code][0];
  }
}

/** The problem for a request over a limit. The client may retry in a second. */
export function busyProblem(detail: string): Problem {
  return new Problem("busy", detail, { headers: { "retry-after": "1" } });
}

/** A caller, identified by how it authenticated. */
export type AuditCaller =
  /** A named token. */
  | `token ${string}`
  /** A client of the node's Unix socket. */
  | "local operator"
  /** A loopback client, with `trust_loopback` on. */
  | "loopback"
  /** A function of the extension, which has checked its caller's rights in PostgreSQL. */
  | "sql function"
  /** Access was denied. */
  | "nobody";

/** A caller and its right. */
export interface CallerIdentity {
  readonly caller: AuditCaller;
  /** Null if the caller may use only unauthenticated routes. */
  readonly right: Right | null;
  /** With the right `keys`, what every key must begin with. */
  readonly prefix?: string;
  /** For a token of the replicated state, which may have been revoked. */
  readonly named?: NamedCredential;
}

/** How a named token is checked again while its call goes on. */
export interface NamedCredential {
  /** Whether it is valid by the state as it is applied here now. */
  isValid(): boolean;
  /**
   * Checks it before a call takes effect, and returns the right that it has for that call.
   *
   * @param isStatus Whether the call only routes or reads the status, which goes on without a majority.
   */
  check(isStatus: boolean, deadline: CallDeadline): Promise<Right>;
}

/** The refusal of a token that was valid when its call began. */
export function revokedProblem(): Problem {
  return new Problem("unauthorized", "The token has expired or was revoked", {
    headers: { "www-authenticate": 'Bearer error="invalid_token"' },
  });
}

/** Whether a caller has a right, or one that includes it. */
export function hasRight({ right: own }: CallerIdentity, right: Right): boolean {
  return own === right || own === "administer" || own === "operate" && right === "read";
}

/** Throws a problem if the caller lacks a right that `what` needs. */
export function requireRight(identity: CallerIdentity, right: Right, what = "This"): void {
  if (hasRight(identity, right)) return;
  throw new Problem(
    "forbidden",
    `${what} needs the right to ${right}, and the call came with the right ${identity.right} (${identity.caller})`,
  );
}

/** The deadline by which a call must start its change. */
export interface CallDeadline {
  /** The remaining time: 0 after the deadline, Infinity if there is none. */
  remainingMs(): number;
  /** Records that an irreversible step was committed. The remaining steps run even if the client has gone. */
  markCommitted(): void;
  /** Whether an irreversible step was committed. */
  hasCommitted(): boolean;
  /**
   * The idempotency key by which the first step can be cancelled until it commits; null afterwards or without a key.
   */
  key(): Uint8Array | null;
}

/** The deadline for work that no client waits for. */
export const NO_CALL_DEADLINE: CallDeadline = {
  remainingMs: () => Infinity,
  markCommitted: () => {},
  hasCommitted: () => false,
  key: () => null,
};

interface CallDeadlineOptions {
  readonly nowMs: () => number;
  /** The deadline on the `nowMs` clock; Infinity if the client set none. */
  readonly endMs: number;
  /** Aborted when the client disconnects; null if that is not monitored. */
  readonly signal: AbortSignal | null;
  /** The client's idempotency key; null if it sent none. */
  readonly id: string | null;
  /** A call whose token is revoked before it has committed a step has no time left. */
  readonly named?: NamedCredential | undefined;
}

/** Creates the deadline of a call. */
export function createCallDeadline({ nowMs, endMs, signal, id, named }: CallDeadlineOptions): CallDeadline {
  let hasCommitted = false;
  return {
    remainingMs(): number {
      if (hasCommitted) return Infinity;
      return signal?.aborted || named?.isValid() === false ? 0 : Math.max(endMs - nowMs(), 0);
    },
    markCommitted(): void {
      hasCommitted = true;
    },
    hasCommitted: () => hasCommitted,
    key: () => hasCommitted || id === null ? null : shortDigestOf(id),
  };
}

/** The options for proposing a step: no leader receives it after the deadline, and the proposal settles by then. */
export function proposeLimitsFor(deadline: CallDeadline): Required<Pick<ProposeOptions, "timeoutMs" | "isWanted">> {
  return { timeoutMs: Math.min(STEP_TIMEOUT_MS, deadline.remainingMs()), isWanted: () => deadline.remainingMs() > 0 };
}

/**
 * Refuses to start work that the client no longer waits for.
 *
 * @throws {Problem} If the deadline has passed.
 */
export function requireTimeLeft(deadline: CallDeadline): void {
  if (deadline.remainingMs() > 0) return;
  throw new Problem("no_quorum", "The client's timeout expired before the change could start; nothing happened");
}

/** Converts the problem of one step to the problem of the whole call. */
export function problemOfCall(problem: Problem, deadline: CallDeadline): Problem {
  if (!deadline.hasCommitted() || !NOTHING_HAPPENED.has(problem.code)) return problem;
  return new Problem(
    "outcome_unknown",
    "Only the first step of the change is committed: no leader accepted the next one. Check the cluster's state and repeat the request",
    { cause: problem },
  );
}

/**
 * Reads the client's timeout in milliseconds; Infinity without the header.
 *
 * @throws {Problem} If the header is not a number.
 */
export function clientTimeoutOf({ headers }: Pick<Request, "headers">): number {
  const text = headers.get(TIMEOUT_HEADER);
  if (text === null) return Infinity;
  if (/^\d{1,9}$/.test(text)) return Number(text);
  throw new Problem("bad_request", "X-Pgraft-Timeout-Ms must be a whole number of milliseconds");
}

/** Hashes a text to 16 bytes. Idempotency keys are stored in this form. */
export function shortDigestOf(text: string): Uint8Array {
  return createHash("sha256").update(text).digest().subarray(0, DIGEST_BYTES);
}
