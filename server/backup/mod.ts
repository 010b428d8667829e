/**
 * The replicated state and API schemas of backups.
 *
 * May import: base, pg, server/ha, server/platform.
 *
 * @module
 */
