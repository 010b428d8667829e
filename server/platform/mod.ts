/**
 * The infrastructure that all features use. Start with local_node.ts, the object that each feature is given, and
 * api_server.ts.
 *
 * The subfolders are layers that know nothing of `LocalNode`. From the bottom: observe, os, config, tls, http, state,
 * peers.
 *
 * May import: base, pg, raft, server/platform/config, server/platform/http, server/platform/observe,
 * server/platform/peers, server/platform/state, server/platform/tls.
 *
 * @module
 */
