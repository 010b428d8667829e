import * as v from "valibot";
import { PROBLEM_RESPONSE } from "../../server/platform/http/schemas.ts";
import { CommandFailure, EXIT, type FailureKind } from "../io.ts";

/** An error can also come from a proxy, so no field is required. */
const PROBLEM_BODY = v.partial(PROBLEM_RESPONSE);
type ProblemBody = v.InferOutput<typeof PROBLEM_BODY>;

/** An error response of the API. */
export interface ProblemResponse {
  readonly status: number;
  /** The API's error code, or null if the response did not come from a node. */
  readonly code: string | null;
  readonly detail: string;
  readonly requestId: string | null;
  /** A hint that names the leader, or null. */
  readonly leader: string | null;
  /** The whole body. */
  readonly body: ProblemBody;
}

/** The codes that mean the request had no effect, so any request can be retried. */
const NOTHING_HAPPENED: ReadonlySet<string> = new Set([
  "not_leader",
  "no_quorum",
  "busy",
]);

/** The codes that leave the outcome unknown, so only an idempotent request can be retried. */
const UNCERTAIN: ReadonlySet<string> = new Set(["outcome_unknown", "stopping"]);

const EXIT_CODES: ReadonlyMap<string, number> = new Map([
  ["not_leader", EXIT.noLeader],
  ["no_quorum", EXIT.noLeader],
  ["outcome_unknown", EXIT.unknown],
]);

const KINDS: ReadonlyMap<string, FailureKind> = new Map([
  ["not_found", "not_found"],
  ["unauthorized", "denied"],
  ["forbidden", "denied"],
]);

const ADVICE: ReadonlyMap<string, string> = new Map([
  [
    "unauthorized",
    "Name the file of a token with --token-file or PGRAFT_TOKEN_FILE, or run this on the node itself without --api",
  ],
  ["forbidden", "Use a token with that right, or the node's own socket"],
  ["busy", "Try again in a moment"],
  ["not_leader", "pgraft ctl status shows which members are there"],
  ["no_quorum", "pgraft ctl status shows which members are there"],
  [
    "outcome_unknown",
    "The change may have been applied: check before you retry",
  ],
]);

function leaderHint({ leader }: ProblemBody): string | null {
  return leader ? `Node ${leader.id} leads; try --api ${leader.api}` : null;
}

/**
 * Parses an error response.
 *
 * @param status The status.
 * @param body The parsed body, if it was JSON.
 * @returns The problem.
 */
export function readProblem(status: number, body: unknown): ProblemResponse {
  const fields: ProblemBody = v.is(PROBLEM_BODY, body) ? body : {};
  const code = typeof fields.code === "string" ? fields.code : null;
  const said = fields.detail ?? fields.title;
  return {
    status,
    code,
    detail: said ?? `The response had status ${status} and no details`,
    requestId: fields.request_id ?? null,
    leader: leaderHint(fields),
    body: fields,
  };
}

/**
 * Checks whether a request can be retried after an error.
 *
 * @param problem The problem.
 * @param isIdempotent Whether the request is idempotent.
 * @returns True if a retry is safe and may succeed.
 */
export function isRetryableProblem(
  problem: ProblemResponse,
  isIdempotent: boolean,
): boolean {
  const { code, status } = problem;
  // A response without a code came from a proxy, not from a node.
  if (code === null) return isIdempotent && status >= 500;
  return NOTHING_HAPPENED.has(code) || isIdempotent && UNCERTAIN.has(code);
}

/**
 * Checks whether a request may have been applied despite the error.
 *
 * @param problem The problem.
 * @returns True if the outcome is unknown.
 */
export function mayHaveHappened(problem: ProblemResponse): boolean {
  const { code, status } = problem;
  return code === null ? status >= 500 : UNCERTAIN.has(code);
}

/**
 * Checks whether the refusal of a retry proves that the earlier attempts had no effect either. The state machine checks
 * a condition after it has looked up the idempotency key. Any other refusal can come before that lookup.
 *
 * @param problem The refusal.
 */
export function coversEarlierAttempts({ code }: ProblemResponse): boolean {
  return code === "precondition_failed";
}

/**
 * Converts an error response to a command failure.
 *
 * @param problem The problem.
 * @param address The node that responded.
 * @returns The failure, with a message for the user.
 */
export function toApiFailure(
  problem: ProblemResponse,
  address: string,
): ApiFailure {
  return new ApiFailure(problem, address);
}

function currentValueHints(body: ProblemBody): string[] {
  return "current" in body
    ? [`Current value: ${JSON.stringify(body.current)}`]
    : [];
}

/** Thrown when a node refuses a request. A command that expects the refusal catches it. */
export class ApiFailure extends CommandFailure {
  /** The node's error response. */
  readonly problem: ProblemResponse;
  readonly #address: string;
  readonly #more: readonly string[];

  /**
   * @param problem The node's error response.
   * @param address The node's address.
   * @param more Hints that only the command knows.
   */
  constructor(
    problem: ProblemResponse,
    address: string,
    more: readonly string[] = [],
  ) {
    const { code, detail, leader, requestId, body } = problem;
    const advice = ADVICE.get(code ?? "");
    const trace = requestId === null ? "" : `, request ${requestId}`;
    const exitCode = EXIT_CODES.get(code ?? "") ?? EXIT.failure;
    super(`${detail} (${code ?? problem.status})`, exitCode, [
      ...currentValueHints(body),
      ...more,
      ...(leader === null ? [] : [leader]),
      ...(advice === undefined ? [] : [advice]),
      `Reported by ${address}${trace}`,
    ], KINDS.get(code ?? ""));
    this.problem = problem;
    this.#address = address;
    this.#more = more;
  }

  /**
   * Adds hints.
   *
   * @param hints Further hints.
   * @returns A copy of this failure with the hints appended.
   */
  with(hints: readonly string[]): ApiFailure {
    return new ApiFailure(this.problem, this.#address, [
      ...this.#more,
      ...hints,
    ]);
  }
}
