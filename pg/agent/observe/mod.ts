/**
 * Observes the local server, its data directory and its connections to other nodes. Start with `observer.ts`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/agent/config, pg/agent/core, pg/cluster, pg/instance, pg/policy.
 *
 * @module
 */
