/**
 * The background work of backups on a database node: archiving WAL, and scheduling and running jobs.
 *
 * Start with `service.ts`, which runs the loops, and `archiving.ts`, which lists them. WAL passes through `backlog.ts`
 * and `archiver.ts`. A job passes through `scheduler.ts` and `jobs.ts`.
 *
 * May import: base, pg, server/backup, server/backup/repository, server/ha, server/members, server/platform.
 *
 * @module
 */
