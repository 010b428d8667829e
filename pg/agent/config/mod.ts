/**
 * The configuration of the local server: managed settings, the cluster's parameters and its pg_hba rules. Start with
 * `server_files.ts`.
 *
 * May import: base, pg/agent/core, pg/cluster, pg/instance, pg/policy.
 *
 * @module
 */
