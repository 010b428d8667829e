/**
 * What an operator can inspect on one node: its logs (logs.ts) and its sessions (sessions.ts).
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/health, server/platform, server/postgres.
 *
 * @module
 */
