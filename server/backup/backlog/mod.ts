/**
 * The WAL that a database node retains because it has not been archived yet.
 *
 * Start with `backlog.ts`, which decides what to retain and where. `wal_reader.ts` reads it back.
 *
 * May import: base, pg, server/backup, server/platform.
 *
 * @module
 */
