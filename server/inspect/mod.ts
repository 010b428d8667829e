/**
 * What operators see of a member: its logs, sessions and slots, the doctor's checks, and the redaction of a report.
 *
 * @module
 */
export * from "./catalog.ts";
export {
  createInspectConnection,
  type InspectQuery,
  jsonQueryOf,
} from "./connection.ts";
export { diagnoseCluster, URGENT_RULES } from "./doctor.ts";
export type { Diagnoses } from "./diagnosis.ts";
export type * from "./facts.ts";
export { gatherMachineFacts, queryDatabaseFacts } from "./gather.ts";
export {
  type LogPageRequest,
  pageOfAgentLog,
  readServerLogPage,
} from "./logs.ts";
export * from "./move_risks.ts";
export * from "./shared_secrets.ts";
export type * from "./questions.ts";
export {
  type RedactableConfig,
  redactConfig,
  redactDeeply,
  redactServerLog,
} from "./redaction.ts";
export {
  type LocalSession,
  type LocalSessions,
  querySessions,
  signalSession,
  type SignalTarget,
  watchForCancelledWait,
} from "./sessions.ts";
export { type LocalSlot, querySlots } from "./slots.ts";
export * from "./router_queries.ts";
export * from "./vitals.ts";
