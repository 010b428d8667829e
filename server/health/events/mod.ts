/**
 * The event feed: recorder.ts observes the node, diff.ts turns changes into events, and stream.ts serves them.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, raft, server/cluster_config, server/ha, server/health, server/platform, server/status.
 *
 * @module
 */
