/**
 * The errors that the API reports to clients. A handler throws a {@linkcode Problem}, and the request handler turns it
 * into an RFC 9457 response. Clients branch on its code: after `outcome_unknown`, a change may or may not have
 * happened.
 *
 * @module
 */
import type { LeaderHint } from "../../../raft/mod.ts";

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
  key_reused: [422, "Unprocessable Content"],
  busy: [429, "Too Many Requests"],
  internal: [500, "Internal Server Error"],
  not_leader: [503, "Service Unavailable"],
  no_quorum: [503, "Service Unavailable"],
  stopping: [503, "Service Unavailable"],
  outcome_unknown: [504, "Gateway Timeout"],
} as const satisfies Record<string, readonly [status: number, title: string]>;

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

  constructor(readonly code: ProblemCode, detail: string, readonly options: ProblemOptions = {}) {
    super(detail, options);
  }

  get status(): number {
    const [status] = PROBLEM_STATUS[this.code];
    return status;
  }
}

/** The problem for a request over a limit. The client may retry in a second. */
export function busyProblem(detail: string): Problem {
  return new Problem("busy", detail, { headers: { "retry-after": "1" } });
}

/** Throws a conflict if a check has returned a reason to refuse. */
export function refuseIf(why: string | null): void {
  if (why !== null) throw new Problem("conflict", why);
}
