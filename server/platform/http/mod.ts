/**
 * The HTTP API server.
 *
 * May import: base, raft, server/platform, server/platform/config, server/platform/observe, server/platform/state.
 *
 * @module
 */
