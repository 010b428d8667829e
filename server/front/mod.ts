/**
 * HTTP listeners with connection limits and TLS features that Deno's own server lacks.
 *
 * The listener accepts connections, the connection table enforces the limits, and the TLS terminator decrypts. An
 * inner server on loopback serves the requests, except for long-lived streams, which are served directly.
 *
 * @module
 */
export type { CutReason, FrontStats } from "./book.ts";
export { type Front, type FrontOptions, openFront } from "./front.ts";
export { FRONT_LIMITS, type FrontLimits } from "./limits.ts";
export type { TlsIdentity, TlsSource } from "./tls_door.ts";
