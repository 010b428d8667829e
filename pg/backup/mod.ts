/**
 * Backups and point-in-time recovery, independent of the server that schedules them. This file only documents the
 * folder: import from the two modules below it.
 *
 * - `archive/` has the replicated state, the layout of a repository and all decisions. Start there.
 * - `postgres/` copies PostgreSQL's files to and from an archive, and runs recovery.
 *
 * The storage drivers and the background loops are in `server/backup`.
 *
 * May import: no other folder.
 *
 * @module
 */
