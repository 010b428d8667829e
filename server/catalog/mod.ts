/**
 * The API for PostgreSQL's users, databases and extensions. Start with `routes.ts`.
 *
 * May import: base, pg, server/ha, server/platform, server/postgres, server/status.
 *
 * @module
 */
