/**
 * Communication between nodes: Raft's messages, remote procedure calls and downloads, all over the peer port. Start
 * with peers.ts.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, raft, server/platform/config, server/platform/http, server/platform/observe,
 * server/platform/state, server/platform/tls.
 *
 * @module
 */
