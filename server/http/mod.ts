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
export { checkTls, type TlsName, type TlsUse } from "./certificate_checks.ts";
export type { CutReason, FrontStats } from "./connection_table.ts";
export {
  keepFresh,
  LOOK_INTERVAL_MS,
  type Renewal,
  type RenewalOptions,
} from "./file_watcher.ts";
export { type Front, type FrontOptions, openFront } from "./http_listener.ts";
export { FRONT_LIMITS, type FrontLimits } from "./listener_limits.ts";
export { defineServerMetrics, type ServerView } from "./listener_metrics.ts";
export {
  createRequestHandler,
  type HandleOptions,
  problemOf,
  type RequestHandler,
} from "./request_handler.ts";
export { type Answer, jsonAnswer } from "./response.ts";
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
export { whyUntrusted } from "./tls_errors.ts";
export {
  readTlsFiles,
  TlsError,
  type TlsFiles,
  type TlsMaterial,
} from "./tls_files.ts";
export {
  openTlsStore,
  type TlsEvents,
  type TlsStore,
  type TlsStoreOptions,
  verifyTls,
} from "./tls_store.ts";
export type { TlsIdentity, TlsSource } from "./tls_terminator.ts";
