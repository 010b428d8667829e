/**
 * Implements the steps of a plan. Start with `server_start.ts` and `server.ts` for starts and stops, and
 * `rebuild.ts` for clones and rewinds. The steps of a new primary are in `../takeover`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/agent/config, pg/agent/core, pg/agent/observe, pg/cluster, pg/instance, pg/policy.
 *
 * @module
 */
