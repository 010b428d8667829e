/**
 * The backup routes.
 *
 * May import: base, pg, server/backup, server/backup/repository, server/backup/restore, server/ha, server/platform.
 *
 * @module
 */
