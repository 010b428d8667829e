/**
 * Runs health monitoring on a node, and serves its HTTP routes. Start with health.ts.
 *
 * May import: base, pg, server/backup, server/catalog, server/cluster_config, server/ha, server/health, server/health/events,
 * server/health/findings, server/health/inspect, server/health/measure, server/health/rules, server/health/webhook,
 * server/members, server/operations, server/platform, server/postgres, server/router, server/status.
 *
 * @module
 */
