/**
 * Implements the steps of a plan. Start with `server.ts` for starts and stops, `primary.ts` for a takeover, and
 * `rebuild.ts` for clones and rewinds.
 *
 * May import: base, pg/agent/config, pg/agent/core, pg/agent/observe, pg/cluster, pg/instance, pg/policy.
 *
 * @module
 */
