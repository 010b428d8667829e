/**
 * The infrastructure that all features use.
 *
 * May import: base, pg, raft, server/platform/config, server/platform/http, server/platform/observe,
 * server/platform/peers, server/platform/state, server/platform/tls.
 *
 * @module
 */
