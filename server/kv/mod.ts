/**
 * The key-value store and the replicated log.
 *
 * May import: base, pg, raft, server/backup, server/ha, server/platform.
 *
 * @module
 */
