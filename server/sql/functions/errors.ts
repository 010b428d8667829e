/**
 * Translates the node's errors to SQL errors. The SQLSTATE and the hint tell a caller whether a retry is safe.
 *
 * @module
 */
import type { ErrorFields } from "../../../pg/protocol/mod.ts";
import { Problem, type ProblemCode } from "../../platform/http/problem.ts";
import { problemOf } from "../../platform/http/error_responses.ts";

/** The SQLSTATE of each problem code: PostgreSQL's where one fits, else pgraft's own class `RF`. */
const SQL_STATES: Readonly<Record<ProblemCode, string>> = {
  bad_request: "22023", // invalid_parameter_value
  unauthorized: "28000", // invalid_authorization_specification
  forbidden: "42501", // insufficient_privilege
  not_found: "P0002", // no_data_found
  method_not_allowed: "0A000", // feature_not_supported
  request_timeout: "57014", // query_canceled
  conflict: "55000", // object_not_in_prerequisite_state
  precondition_failed: "55000", // object_not_in_prerequisite_state
  compacted: "55000", // object_not_in_prerequisite_state
  too_large: "54000", // program_limit_exceeded
  key_reused: "22023", // invalid_parameter_value
  busy: "53000", // insufficient_resources
  internal: "XX000", // internal_error
  not_leader: "RF002",
  no_quorum: "RF002",
  stopping: "57P03", // cannot_connect_now
  outcome_unknown: "40003", // statement_completion_unknown
};

const HINTS: Partial<Readonly<Record<ProblemCode, string>>> = {
  busy: "Nothing was changed. Try again.",
  not_leader: "Nothing was changed. There is a new Raft leader; try again.",
  no_quorum: "Nothing was changed. Try again once a Raft leader is elected.",
  outcome_unknown: "The change may have been applied, or may still be. Check before retrying.",
  too_large: "Nothing was changed.",
};

/** A problem with an explicit SQLSTATE. */
export class SqlProblem extends Problem {
  constructor(readonly sqlState: string, message: string, hint?: string) {
    super("bad_request", message, hint === undefined ? {} : { extra: { hint } });
  }
}

/** Converts an error to the fields of an ErrorResponse. A mutating call may have an unknown outcome. */
export function toSqlError(error: unknown, isMutating: boolean): ErrorFields {
  const problem = problemOf(error, isMutating);
  const { message } = problem;
  const { extra } = problem.options;
  const sqlState = problem instanceof SqlProblem ? problem.sqlState : SQL_STATES[problem.code];
  const hint = typeof extra?.hint === "string" ? extra.hint : HINTS[problem.code];
  const fields: ErrorFields = { severity: "ERROR", sqlState, message };
  return hint === undefined ? fields : { ...fields, hint };
}
