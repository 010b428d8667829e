/**
 * Turns an error response of the API into a command failure, with an exit code and advice for the user.
 *
 * @module
 */
import * as v from "valibot";
import { PROBLEM_RESPONSE } from "../../server/platform/http/schemas.ts";
import { CommandFailure, EXIT, type FailureKind } from "../framework/failure.ts";

const EXIT_CODES: ReadonlyMap<string, number> = new Map([
  ["not_leader", EXIT.noLeader],
  ["no_quorum", EXIT.noLeader],
  ["outcome_unknown", EXIT.unknown],
]);

const FAILURE_KINDS: ReadonlyMap<string, FailureKind> = new Map([
  ["not_found", "not_found"],
  ["unauthorized", "denied"],
  ["forbidden", "denied"],
]);

/** Any node would respond in the same way, so the code and the request's origin would only distract. */
const ORDINARY_REJECTIONS: ReadonlySet<string> = new Set([
  "bad_request",
  "conflict",
  "not_found",
  "precondition_failed",
]);

/** Hints for the user, by error code. */
const ADVICE: ReadonlyMap<string, string> = new Map([
  [
    "unauthorized",
    "Specify a token with --token-file or PGRAFT_TOKEN_FILE, or run the command on a node without --api",
  ],
  ["forbidden", "Use a token with the required permission, or the node's Unix socket"],
  ["busy", "Try again in a moment"],
  ["not_leader", "Run pgraft ctl status to see which nodes are reachable"],
  ["no_quorum", "Run pgraft ctl status to see which nodes are reachable"],
  ["outcome_unknown", "The change may have been applied: check before you retry"],
]);

/** Hints for a user who cannot connect to the Unix socket. */
export const SOCKET_ADVICE: readonly string[] = [
  "Is pgraft running? Specify its configuration file with --config FILE, or its socket with --api PATH",
  "If this host is not a node yet, run sudo pgraft init",
  "Only root (use sudo), the OS user that runs pgraft, and the group in api.socket_group can use the socket",
  "To connect over TCP, use --api HOST:PORT and --token-file FILE",
];

/** The body of an error response. It can also come from a proxy, so no field is required. */
const PROBLEM_BODY = v.partial(PROBLEM_RESPONSE);

type ProblemBody = v.InferOutput<typeof PROBLEM_BODY>;

/** An error response of the API. */
export interface ProblemResponse {
  readonly status: number;
  /** The API's error code; empty if the response came from a proxy, not from a node. */
  readonly code: string;
  readonly detail: string;
  readonly body: ProblemBody;
}

/** Interprets the status and the parsed body of an error response. */
export function readProblem(status: number, json: unknown): ProblemResponse {
  const body: ProblemBody = v.is(PROBLEM_BODY, json) ? json : {};
  const detail = body.detail ?? body.title ?? `The request failed with HTTP status ${status}`;
  return { status, code: typeof body.code === "string" ? body.code : "", detail, body };
}

/** Collects the lines below the error message: details first, then advice, then the node that sent it. */
function hintsFor({ code, body }: ProblemResponse, address: string, extraHints: readonly string[]): string[] {
  const hints: string[] = [];
  if ("current" in body) hints.push(`Current value: ${JSON.stringify(body.current)}`);
  hints.push(...extraHints);
  if (body.leader) hints.push(`Node ${body.leader.id} is the Raft leader; try --api ${body.leader.api}`);

  const advice = ADVICE.get(code);
  if (advice !== undefined) hints.push(advice);
  if (ORDINARY_REJECTIONS.has(code)) return hints;
  const origin = body.request_id ? `${address}, request ${body.request_id}` : address;
  return [...hints, `Reported by ${origin}`];
}

/** Thrown when a node refuses a request. A command that expects the refusal catches it. */
export class ApiFailure extends CommandFailure {
  readonly #address: string;
  readonly #extraHints: readonly string[];

  constructor(readonly problem: ProblemResponse, address: string, extraHints: readonly string[] = []) {
    const { status, code, detail } = problem;
    const hints = hintsFor(problem, address, extraHints);
    const message = ORDINARY_REJECTIONS.has(code) ? detail : `${detail} (${code || status})`;
    super(message, EXIT_CODES.get(code) ?? EXIT.failure, hints, FAILURE_KINDS.get(code));
    this.#address = address;
    this.#extraHints = extraHints;
  }

  /** Returns the same failure with additional hints. */
  withHints(hints: readonly string[]): ApiFailure {
    return new ApiFailure(this.problem, this.#address, [...this.#extraHints, ...hints]);
  }
}
