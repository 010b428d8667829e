/**
 * Whether the cluster accepts writes, and which failures it tolerates.
 *
 * May import: base, pg, raft, server/ha, server/ha/messages, server/platform.
 *
 * @module
 */
