/**
 * Observes the local server, its data directory and its connections to other nodes. Start with `observer.ts`.
 *
 * May import: base, pg/agent/config, pg/agent/core, pg/cluster, pg/instance, pg/policy.
 *
 * @module
 */
