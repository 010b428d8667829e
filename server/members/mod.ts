/**
 * Bootstrap, membership changes and quorum recovery.
 *
 * May import: base, pg, raft, server/ha, server/members/credentials, server/members/local, server/platform.
 *
 * @module
 */
