/**
 * The HTTP API of backups. `routes.ts` handles backups, jobs and keys, `setup.ts` changes the settings, and `status.ts`
 * reports the state. The contracts are in `../schemas.ts`.
 *
 * May import: base, pg, server/backup, server/backup/repository, server/backup/restore, server/cluster_config,
 * server/ha, server/operations, server/platform.
 *
 * @module
 */
