/**
 * The HTTP API server.
 *
 * May import: base, raft, server/platform/config, server/platform/observe.
 *
 * @module
 */
