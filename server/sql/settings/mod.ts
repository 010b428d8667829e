/**
 * The `pgraft.*` parameters in PostgreSQL. gucs.ts lists them, and guc_service.ts keeps them in step with the cluster.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, server/cluster_config, server/ha, server/platform.
 *
 * @module
 */
