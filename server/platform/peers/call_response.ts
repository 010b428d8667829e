/**
 * The response to a call between nodes. An error travels with its problem code, so that the calling node can pass it on
 * to its API client.
 *
 * @module
 */
import { decodeJson, messageOf } from "../../../base/mod.ts";
import { RaftError } from "../../../raft/mod.ts";
import { Problem, PROBLEM_STATUS, type ProblemCode } from "../http/problem.ts";

export type CallResponse =
  | { readonly ok: true; readonly value: unknown }
  | { readonly ok: false; readonly code: ProblemCode; readonly detail: string };

/**
 * Returns the value that the remote procedure returned.
 *
 * @throws {Problem} If it threw.
 */
export function decodeCallResponse<T>(bytes: Uint8Array): T {
  const response = decodeJson<CallResponse>(bytes);
  if (response.ok) return response.value as T;
  // A newer version may have more codes.
  const code = Object.hasOwn(PROBLEM_STATUS, response.code) ? response.code : "outcome_unknown";
  throw new Problem(code, response.detail);
}

/** Builds the response for a procedure that threw. */
export function failureResponse(error: unknown): CallResponse {
  return { ok: false, code: codeOf(error), detail: messageOf(error) };
}

function codeOf(error: unknown): ProblemCode {
  if (error instanceof Problem) return error.code;
  if (!(error instanceof RaftError)) return "internal";
  switch (error.code) {
    case "membership":
      return "conflict";
    case "not_leader":
    case "no_quorum":
    case "busy":
    case "outcome_unknown":
      return error.code;
    default:
      return "stopping";
  }
}
