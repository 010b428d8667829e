/**
 * The pure decisions of high availability: what the Raft leader does about the members (`decide`), and
 * what each agent does to its own PostgreSQL (`plan`).
 *
 * @module
 */
export * from "./checkpointing.ts";
export * from "./decide.ts";
export * from "./explain.ts";
export { isEligible } from "./choose_winner.ts";
export { hasData, UNGRANTED } from "./local_copy.ts";
export * from "./full_disk.ts";
export * from "./logical_slots.ts";
export { verifierFingerprint } from "./logins.ts";
export { mayStartUnconfirmed, plan } from "./plan.ts";
export * from "./planned_stop.ts";
export { isSealed } from "./plan_sealing.ts";
export { assessPrimary, type PrimaryAssessment } from "./primary_failure.ts";
export * from "./report.ts";
export * from "./report_of.ts";
export * from "./restarting.ts";
export { isFenced } from "./self_fence.ts";
export * from "./service.ts";
export { isJobStale } from "./stale_job.ts";
export * from "./steps.ts";
export * from "./view.ts";
