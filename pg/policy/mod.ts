/**
 * The pure decisions of high availability: what the Raft leader does about the members (`decide`), and what each agent
 * does to its own PostgreSQL (`plan`).
 *
 * May import: base, pg/cluster.
 *
 * @module
 */
export * from "./choose_winner.ts";
export * from "./local/clone_source.ts";
export * from "./local/invariants.ts";
export * from "./decide.ts";
export * from "./local/local_data.ts";
export * from "./local/logical_slots.ts";
export * from "./local/plan.ts";
export * from "./local/plan_upkeep.ts";
export * from "./local/plan_primary.ts";
export * from "./local/plan_sealing.ts";
export * from "./planned_stop.ts";
export * from "./primary_failure.ts";
export * from "./report.ts";
export * from "./local/report_of.ts";
export * from "./service.ts";
export * from "./sites.ts";
export * from "./survival.ts";
export * from "./upgrade.ts";
export * from "./local/view.ts";
