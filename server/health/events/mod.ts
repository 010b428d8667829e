/**
 * The event feed: recorder.ts observes the node, diff.ts turns changes into events, and stream.ts serves them.
 *
 * May import: base, pg, raft, server/cluster_config, server/ha, server/health, server/platform, server/status.
 *
 * @module
 */
