/**
 * What an operator can inspect on one node: its logs (logs.ts) and its sessions (sessions.ts).
 *
 * May import: base, pg, server/health, server/platform, server/postgres.
 *
 * @module
 */
