/**
 * The API of the major upgrade; start with routes.ts. Its state and decisions are in pg/cluster and pg/policy, and its
 * work on the data directory is in pg/upgrade.
 *
 * May import: base, pg, server/cluster_config, server/ha, server/platform, server/status.
 *
 * @module
 */
