/**
 * The routes of the major upgrade.
 *
 * May import: base, pg, server/ha, server/platform.
 *
 * @module
 */
