/**
 * Access to backup repositories.
 *
 * May import: base, pg, raft, server/backup, server/members, server/platform.
 *
 * @module
 */
