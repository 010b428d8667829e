/**
 * Archives WAL and schedules base backups.
 *
 * May import: base, pg, server/backup, server/backup/repository, server/ha, server/members, server/platform.
 *
 * @module
 */
