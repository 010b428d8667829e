/**
 * The pure decisions of high availability. This folder holds what the Raft leader decides about the cluster, and
 * `local/` what each agent decides about its own PostgreSQL.
 *
 * Start with `decide.ts`. A failover continues in `primary_failure.ts`, `sealing.ts` and `grant.ts`.
 *
 * The glossary in docs/internals/rules.md defines the protocol's terms, and rule numbers refer to that page.
 *
 * May import: base, pg/cluster, pg/policy/report.
 *
 * @module
 */
export * from "./availability/failover_outlook.ts";
export * from "./availability/fault_tolerance.ts";
export * from "./availability/primary_link.ts";
export * from "./availability/writability.ts";
export * from "./candidates.ts";
export * from "./choose_winner.ts";
export * from "./decide.ts";
export * from "./decision.ts";
export * from "./local/clone_source.ts";
export * from "./local/disk_space.ts";
export * from "./local/durable_state.ts";
export * from "./local/invariants.ts";
export * from "./local/local_data.ts";
export * from "./local/local_failure.ts";
export * from "./local/logical_slots.ts";
export * from "./local/plan.ts";
export * from "./local/plan_access.ts";
export * from "./local/plan_primary.ts";
export * from "./local/plan_restart.ts";
export * from "./local/plan_sealing.ts";
export * from "./local/plan_tasks.ts";
export * from "./local/plan_upgrade.ts";
export * from "./local/plan_upkeep.ts";
export * from "./local/redact.ts";
export * from "./local/report_of.ts";
export * from "./local/server_view.ts";
export * from "./local/steps.ts";
export * from "./local/view.ts";
export * from "./planned_stop.ts";
export * from "./primary_failure.ts";
export * from "./report/agent_report.ts";
export * from "./report/health.ts";
export * from "./report/node_condition.ts";
export * from "./report/planned_stop.ts";
export * from "./report/rejoin.ts";
export * from "./report/replication.ts";
export * from "./site_relay.ts";
export * from "./streaming.ts";
export * from "./upgrade.ts";
export * from "./voters.ts";
