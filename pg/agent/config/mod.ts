/**
 * The configuration of the local server: managed settings, the cluster's parameters and its pg_hba rules. Start with
 * `server_files.ts`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/agent/core, pg/cluster, pg/instance, pg/policy.
 *
 * @module
 */
