/**
 * The agent reconciles one node's PostgreSQL with the replicated state. It executes decisions; `pg/policy` makes them.
 *
 * Start with the loop in `agent.ts`. It observes through `view_builder.ts` and acts through `executor.ts`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/agent/config, pg/agent/core, pg/agent/observe, pg/agent/steps, pg/agent/takeover, pg/cluster,
 * pg/policy.
 *
 * @module
 */
export * from "./agent.ts";
export * from "./core/machine.ts";
export * from "./core/ports.ts";
export * from "./core/stores.ts";
export * from "./peer_ports.ts";
export * from "./peers.ts";
