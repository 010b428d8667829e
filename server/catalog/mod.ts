/**
 * The routes for users, databases and extensions.
 *
 * May import: base, pg, server/ha, server/platform.
 *
 * @module
 */
