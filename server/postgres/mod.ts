/**
 * Finds, checks, tunes and queries this node's PostgreSQL. Start with local_postgres.ts, which runs at startup.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/platform.
 *
 * @module
 */
