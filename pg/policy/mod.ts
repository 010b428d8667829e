/**
 * The pure decisions of high availability: what the Raft leader does about the members (`decide`), and what each agent
 * does to its own PostgreSQL (`plan`).
 *
 * May import: base, pg/cluster.
 *
 * @module
 */
export * from "./choose_winner.ts";
export * from "./clone_source.ts";
export * from "./invariants.ts";
export * from "./decide.ts";
export * from "./local_copy.ts";
export * from "./logical_slots.ts";
export * from "./plan.ts";
export * from "./plan_chores.ts";
export * from "./plan_primary.ts";
export * from "./plan_sealing.ts";
export * from "./planned_stop.ts";
export * from "./primary_failure.ts";
export * from "./report.ts";
export * from "./report_of.ts";
export * from "./service.ts";
export * from "./sites.ts";
export * from "./survival.ts";
export * from "./upgrade.ts";
export * from "./view.ts";
