/**
 * HTTP request handling: routes, access control, bodies and problems.
 *
 * @module
 */
export type { AccessRules, Entrance } from "./access.ts";
export { BODY_TIMEOUT_MS, parseObject } from "./body.ts";
export {
  type CallEnd,
  type CallEndOptions,
  createCallEnd,
  digestOf,
  NO_END,
  problemOfCall,
  requireTime,
  withinCall,
} from "./call_end.ts";
export {
  createRequestHandler,
  type HandleOptions,
  problemOf,
  type RequestHandler,
} from "./handle.ts";
export { type Answer, jsonAnswer } from "./json.ts";
export {
  Problem,
  PROBLEM_STATUS,
  type ProblemCode,
  type ProblemOptions,
} from "./problem.ts";
export {
  type Access,
  type Identity,
  mayDo,
  type Right,
  RIGHTS,
} from "./rights.ts";
export {
  type AnswerShape,
  type AnswerShapes,
  type BodyShape,
  type Call,
  changesSomething,
  createRouteTable,
  type JsonSchema,
  type Match,
  type ParameterShape,
  type Route,
  type RouteTable,
} from "./route.ts";
