import type { LeaderHint } from "../../raft/mod.ts";

/** The machine-readable error code of a failed request. */
export type ProblemCode =
  | "bad_request"
  | "unauthorized"
  | "forbidden"
  | "not_found"
  | "method_not_allowed"
  | "request_timeout"
  | "conflict"
  | "compacted"
  | "precondition_failed"
  | "too_large"
  | "unsupported_media_type"
  | "key_reused"
  | "bad_time"
  | "busy"
  | "internal"
  | "not_leader"
  | "no_quorum"
  | "stopping"
  | "not_done"
  | "outcome_unknown";

/** The status and title of every problem. */
export const PROBLEM_STATUS: Readonly<
  Record<ProblemCode, readonly [number, string]>
> = {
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
};

/** The optional parts of a problem. */
export interface ProblemOptions extends ErrorOptions {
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
  /** The error code. */
  readonly code: ProblemCode;
  /** Additional fields and headers of the response. */
  readonly options: ProblemOptions;

  /**
   * Makes a problem.
   *
   * @param code The error code.
   * @param detail What happened, to what, and what to do.
   * @param options Additional fields and headers of the response.
   */
  constructor(code: ProblemCode, detail: string, options: ProblemOptions = {}) {
    super(detail, options);
    this.code = code;
    this.options = options;
  }

  /** The HTTP status. */
  get status(): number {
    return PROBLEM_STATUS[this.code][0];
  }
}

/**
 * Creates the response for a problem (RFC 9457).
 *
 * @param problem The problem.
 * @param requestId The request's id.
 * @param leader The leader and its API address, as a hint for the client.
 */
export function problemResponse(
  problem: Problem,
  requestId: string,
  leader: { readonly id: number; readonly api: string } | null,
): Response {
  const [status, title] = PROBLEM_STATUS[problem.code];
  const body = {
    type: "about:blank",
    title,
    status,
    code: problem.code,
    detail: problem.message,
    request_id: requestId,
    ...(leader ? { leader } : {}),
    ...problem.options.extra,
  };
  return new Response(`${JSON.stringify(body)}\n`, {
    status,
    headers: {
      "content-type": "application/problem+json",
      "x-request-id": requestId,
      ...problem.options.headers,
    },
  });
}
