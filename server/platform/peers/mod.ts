/**
 * Communication between nodes: Raft's messages, remote procedure calls and downloads, all over the peer port. Start
 * with peers.ts.
 *
 * May import: base, raft, server/platform/config, server/platform/http, server/platform/observe,
 * server/platform/state, server/platform/tls.
 *
 * @module
 */
