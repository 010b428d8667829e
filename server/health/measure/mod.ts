/**
 * Collects the input of the health rules. Start with meter.ts, which measures this node, and monitor.ts, which keeps
 * the measurements of all nodes.
 *
 * May import: base, pg, server/catalog, server/ha, server/health, server/health/inspect, server/members,
 * server/platform, server/postgres, server/router.
 *
 * @module
 */
