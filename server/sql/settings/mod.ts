/**
 * The `pgraft.*` parameters in PostgreSQL. gucs.ts lists them, and guc_service.ts keeps them in step with the cluster.
 *
 * May import: base, server/cluster_config, server/ha, server/platform.
 *
 * @module
 */
