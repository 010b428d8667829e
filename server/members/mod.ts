/**
 * Bootstrap, membership changes and quorum recovery.
 *
 * May import: base, pg, raft, server/ha, server/platform.
 *
 * @module
 */
