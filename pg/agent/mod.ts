/**
 * Reconciles one node's PostgreSQL with the replicated state: observe, plan, execute one step, repeat.
 *
 * @module
 */
export { keepAdoptedStandby } from "./adopted_standby.ts";
export { startAgent } from "./agent.ts";
export { isManaged, loadDurableState } from "./durable_state_store.ts";
export type * from "./ports.ts";
