/**
 * Adopts an existing database, and ejects one.
 *
 * May import: base, pg, raft, server/compat, server/ha, server/members, server/platform.
 *
 * @module
 */
