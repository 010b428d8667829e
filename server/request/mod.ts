/**
 * The parts of a request that do not depend on its protocol: the caller's rights, the deadline, and the error
 * that it can end with. The HTTP API, the SQL functions and the calls between nodes share them.
 *
 * @module
 */
export {
  type CallDeadline,
  type CallDeadlineOptions,
  clientTimeoutOf,
  createCallDeadline,
  DIGEST_BYTES,
  idempotencyKeyOf,
  NO_CALL_DEADLINE,
  problemOfCall,
  proposeLimitsFor,
  requireTimeLeft,
  shortDigestOf,
} from "./call_deadline.ts";
export {
  Problem,
  PROBLEM_STATUS,
  type ProblemCode,
  type ProblemOptions,
  problemResponse,
} from "./problem.ts";
export {
  type AuditCaller,
  type CallerIdentity,
  hasRight,
  requireRight,
  type Right,
  RIGHTS,
  type RouteAccess,
} from "./rights.ts";
