/**
 * The API for PostgreSQL's users, databases and extensions. Start with `routes.ts`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/ha, server/platform, server/postgres, server/status.
 *
 * @module
 */
