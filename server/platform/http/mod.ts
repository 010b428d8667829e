/**
 * The HTTP API server.
 *
 * May import: base, raft, server/platform/config, server/platform/observe, server/platform/os, server/platform/tls.
 *
 * @module
 */
