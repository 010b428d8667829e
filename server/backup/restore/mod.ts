/**
 * Restore and point-in-time recovery.
 *
 * May import: base, pg, server/backup, server/backup/repository, server/ha, server/members, server/platform.
 *
 * @module
 */
