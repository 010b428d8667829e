/**
 * Computes the routing table from the replicated state and the agents' reports. Pure.
 *
 * @module
 */
export * from "./member_hba.ts";
export * from "./table.ts";
