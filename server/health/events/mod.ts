/**
 * The event feed: recorder.ts observes the node, diff.ts turns changes into events, and stream.ts serves them.
 *
 * May import: base, pg, raft, server/ha, server/health, server/platform.
 *
 * @module
 */
