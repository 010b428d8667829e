/**
 * The cluster configuration: PostgreSQL parameters, pgraft's settings and pg_hba rules, versioned in the replicated
 * state. Start with change.ts, which validates and commits a change.
 *
 * May import: base, pg, server/ha, server/platform, server/postgres, server/status.
 *
 * @module
 */
