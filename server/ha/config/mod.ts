/**
 * The cluster configuration: PostgreSQL parameters, pgraft's settings and pg_hba rules, versioned in the replicated
 * state. Start with cluster_config.ts, which validates and commits a change.
 *
 * May import: base, pg, server/ha, server/ha/availability, server/ha/checks, server/ha/postgres, server/ha/requests,
 * server/platform.
 *
 * @module
 */
