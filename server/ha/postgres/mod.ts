/**
 * Opens, tunes and queries this node's PostgreSQL.
 *
 * May import: base, pg, server/platform.
 *
 * @module
 */
