/**
 * The HTTP framework of the API: contracts, routing, authentication, limits and the audit trail. It knows no feature.
 * Start with contract.ts and route.ts to add a route. A request passes through listener.ts, http1.ts and
 * request_handler.ts.
 *
 * May import: base, raft, server/platform/config, server/platform/observe, server/platform/os, server/platform/tls.
 *
 * @module
 */
