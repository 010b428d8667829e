/**
 * The HTTP server: listeners, routes, access checks and request bodies, and the certificates and token files
 * that are reloaded while a node runs.
 *
 * @module
 */
export type { AccessRules, RequestSource } from "./access.ts";
export { BODY_TIMEOUT_MS, parseJsonObject } from "./body.ts";
export {
  type CertificateUsage,
  checkCertificate,
  checkCertificateName,
  type TlsName,
} from "./certificate_checks.ts";
export {
  type DisconnectReason,
  HTTP_LISTENER_LIMITS,
  type HttpListenerLimits,
  type HttpListenerStats,
} from "./connection_table.ts";
export {
  type FileWatcher,
  type FileWatcherOptions,
  watchFiles,
} from "./file_watcher.ts";
export {
  type HttpClient,
  HttpListener,
  type HttpListenerOptions,
} from "./http_listener.ts";
export {
  defineListenerMetrics,
  type HttpListenerStatus,
} from "./listener_metrics.ts";
export {
  createRequestHandler,
  problemOf,
  type RequestHandler,
  type RequestHandlerOptions,
} from "./request_handler.ts";
export { jsonResponse, type RouteResponse } from "./response.ts";
export {
  type BodySpec,
  createHttpRouteTable,
  type HttpRouteTable,
  isMutatingRoute,
  type JsonSchema,
  type ResponseSpec,
  type ResponseSpecs,
  type Route,
  type RouteCall,
  type RouteMatch,
  type RouteParameterSpec,
  type RouteRequest,
} from "./route.ts";
export { createSocketReader, type SocketReader } from "./socket_reader.ts";
export { describeTlsError } from "./tls_errors.ts";
export {
  parseCertificates,
  readTlsFiles,
  TlsError,
  type TlsFiles,
  type TlsMaterial,
} from "./tls_files.ts";
export {
  openTlsStore,
  type TlsEvents,
  type TlsIdentity,
  type TlsSource,
  type TlsStore,
  type TlsStoreOptions,
  verifyTls,
} from "./tls_store.ts";
export { allowMemberOrigins } from "./cross_origin.ts";
