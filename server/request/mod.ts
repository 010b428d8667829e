/**
 * The parts of a request that do not depend on its protocol: the caller's rights, the deadline, and the error
 * that it can end with. The HTTP API, the SQL functions and the calls between nodes share them.
 *
 * @module
 */
export {
  type CallEnd,
  type CallEndOptions,
  changeIdOf,
  createCallEnd,
  digestOf,
  NO_END,
  patienceOf,
  problemOfCall,
  requireTime,
  withinCall,
} from "./call_deadline.ts";
export {
  Problem,
  PROBLEM_STATUS,
  type ProblemCode,
  type ProblemOptions,
  problemResponse,
} from "./problem.ts";
export {
  type Access,
  type Caller,
  type Identity,
  mayDo,
  type Right,
  RIGHTS,
} from "./rights.ts";
