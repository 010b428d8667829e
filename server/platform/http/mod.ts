/**
 * The HTTP API server.
 *
 * May import: base, raft, server/platform/observe, server/platform/os, server/platform/tls.
 *
 * @module
 */
