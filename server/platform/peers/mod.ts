/**
 * Calls between nodes.
 *
 * May import: base, raft, server/platform/config, server/platform/http, server/platform/observe,
 * server/platform/state, server/platform/tls.
 *
 * @module
 */
