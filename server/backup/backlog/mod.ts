/**
 * The WAL that a database node retains because it has not been archived yet.
 *
 * Start with `backlog.ts`, which decides what to retain and where.
 *
 * May import: base, pg, server/backup, server/platform.
 *
 * @module
 */
