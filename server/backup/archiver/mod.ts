/**
 * The background work of backups on a database node: archiving WAL, and scheduling and running jobs.
 *
 * Start with `service.ts`, which runs the loops, and `archiving.ts`, which lists them. WAL passes through `../backlog`
 * and `archiver.ts`. A job passes through `scheduler.ts` and `job_runner.ts`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/backup, server/backup/backlog, server/backup/repository, server/ha, server/members,
 * server/platform, server/postgres.
 *
 * @module
 */
