/**
 * Turns whatever made a request fail into a {@linkcode Problem}, and that into an HTTP response.
 *
 * @module
 */
import { messageOf } from "../../../base/mod.ts";
import { RaftError, type RaftErrorCode } from "../../../raft/mod.ts";
import { Problem, PROBLEM_STATUS, type ProblemCode } from "./problem.ts";
import { jsonResponse, toHttpResponse } from "./route.ts";
import type { RouteMatch } from "./route_table.ts";

const RAFT_PROBLEMS: Readonly<Record<RaftErrorCode, ProblemCode>> = {
  not_leader: "not_leader",
  no_quorum: "no_quorum",
  busy: "busy",
  too_large: "too_large",
  outcome_unknown: "outcome_unknown",
  stopped: "stopping",
  membership: "conflict",
  apply_failed: "stopping",
  storage_failed: "stopping",
  bad_call: "no_quorum",
};

/** Converts an error to the problem that the client receives. `isChange` is true for a route that changes state. */
export function problemOf(error: unknown, isChange: boolean): Problem {
  if (error instanceof Problem) return error;
  if (!(error instanceof RaftError)) {
    return new Problem("internal", `Internal error: ${messageOf(error)}`, { cause: error });
  }
  const mapped = RAFT_PROBLEMS[error.code];
  // A change that was in progress when the node ended may have been committed.
  const code = mapped === "stopping" && isChange ? "outcome_unknown" : mapped;
  return new Problem(code, error.message, { leader: error.leader, cause: error });
}

/** The routes of Patroni that change something, with their equivalents. */
const PATRONI_ROUTES: ReadonlyMap<string, string> = new Map([
  ["PATCH /config", "POST /v1/config, /v1/pause or /v1/resume"],
  ["PUT /config", "POST /v1/config"],
  ["POST /switchover", "POST /v1/switchover"],
  ["POST /failover", "POST /v1/failover"],
  ["POST /restart", "POST /v1/nodes/:id/restart"],
  ["POST /reload", "POST /v1/nodes/:id/reload"],
  ["POST /reinitialize", "POST /v1/nodes/:id/reinit"],
  ["DELETE /switchover", "DELETE /v1/schedule/:id"],
  ["DELETE /restart", "DELETE /v1/schedule/:id"],
]);

/** The problem for a request that matches no route: 405 if its path supports other methods, otherwise 404. */
export function noRouteProblem(match: RouteMatch, method: string, path: string): Problem {
  const equivalent = PATRONI_ROUTES.get(`${method} ${path}`);
  if (equivalent) return new Problem("not_found", `Endpoint not found; pgraft calls this ${equivalent}`);
  if (match.kind !== "other_methods") {
    return new Problem("not_found", "Endpoint not found; see docs/reference/http-api.md");
  }
  const allow = match.allow.join(", ");
  return new Problem("method_not_allowed", `The route does not support ${method}; allowed: ${allow}`, {
    headers: { allow },
  });
}

/** Formats a problem as RFC 9457 specifies. */
export function problemResponse(
  { code, message, options }: Pick<Problem, "code" | "message" | "options">,
  { path, requestId }: { readonly path: string; readonly requestId: string },
  apiAddressOf: (memberId: number) => string,
): Response {
  const { leader, extra, headers } = options;
  const [status, title] = PROBLEM_STATUS[code];
  const body: Record<string, unknown> = {
    type: "about:blank",
    title,
    status,
    code,
    detail: message,
    request_id: requestId,
  };

  if (leader) body.leader = { id: leader.id, api: apiAddressOf(leader.id) };
  Object.assign(body, extra);
  // These paths emulate ramd, pgraft's predecessor, whose clients read the message from `error`.
  if (path.startsWith("/api/v1/")) body.error = message;
  const response = { ...jsonResponse(body, status), contentType: "application/problem+json" };
  return toHttpResponse(headers ? { ...response, headers } : response, requestId);
}
