/**
 * The HTTP server: listeners, routes, access checks and request bodies, and the certificates and token files
 * that are reloaded while a node runs.
 *
 * The listener limits connections and terminates TLS, because the platform's own server cannot limit them. It
 * passes requests to an inner server on loopback, and serves long-lived streams itself.
 *
 * @module
 */
export type { AccessRules, Entrance } from "./access.ts";
export { BODY_TIMEOUT_MS, parseObject } from "./body.ts";
export type { CutReason, FrontStats } from "./book.ts";
export { checkTls, type TlsName, type TlsUse } from "./check.ts";
export {
  readTlsFiles,
  TlsError,
  type TlsFiles,
  type TlsMaterial,
} from "./files.ts";
export { type Front, type FrontOptions, openFront } from "./front.ts";
export {
  createRequestHandler,
  type HandleOptions,
  problemOf,
  type RequestHandler,
} from "./handle.ts";
export { type Answer, jsonAnswer } from "./json.ts";
export { FRONT_LIMITS, type FrontLimits } from "./limits.ts";
export {
  keepFresh,
  LOOK_INTERVAL_MS,
  type Renewal,
  type RenewalOptions,
} from "./renewal.ts";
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
export { defineServerMetrics, type ServerView } from "./server_metrics.ts";
export {
  openTlsStore,
  type TlsEvents,
  type TlsStore,
  type TlsStoreOptions,
  verifyTls,
} from "./store.ts";
export type { TlsIdentity, TlsSource } from "./tls_door.ts";
export { whyUntrusted } from "./words.ts";
