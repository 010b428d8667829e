/**
 * The API of the major upgrade; start with routes.ts. Its state and decisions are in pg/cluster and pg/policy, and its
 * work on the data directory is in pg/upgrade.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg, server/cluster_config, server/ha, server/platform, server/status.
 *
 * @module
 */
