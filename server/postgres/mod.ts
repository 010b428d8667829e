/**
 * Finds, checks, tunes and queries this node's PostgreSQL. Start with local_postgres.ts, which runs at startup.
 *
 * May import: base, pg, server/platform.
 *
 * @module
 */
