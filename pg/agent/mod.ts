/**
 * Reconciles one node's PostgreSQL with the replicated state: observe, plan, execute one step, repeat.
 *
 * May import: base, pg/cluster, pg/instance, pg/policy, pg/protocol, pg/upgrade.
 *
 * @module
 */
export * from "./agent.ts";
export * from "./peers.ts";
export * from "./core/ports.ts";
export * from "./core/stores.ts";
