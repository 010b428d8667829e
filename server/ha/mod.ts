/**
 * PostgreSQL high availability on one node: collects all agents' reports, runs the policy on the Raft leader, runs
 * the local agent and executes operator requests.
 *
 * @module
 */
export type { Feed } from "./backups.ts";
export { type AdoptionReport, reportAdoption } from "./adoption.ts";
export {
  binariesOf,
  type SharedPostgres,
  sharePostgres,
  type SharingOptions,
} from "./binaries.ts";
export { refusedByPostgres, type SettingFault } from "./given.ts";
export { withEnd } from "./call_end.ts";
export { accessOf, instanceOptions } from "./instance_options.ts";
export {
  BACKUP_FEED,
  findPostgres,
  type HaOptions,
  type HighAvailability,
  type LocalPostgres,
  startHa,
} from "./ha.ts";
export {
  configToJson,
  configVersionsToJson,
  explainToJson,
  historyToJson,
  type Json,
  memberPostgresToJson,
  postgresStatus,
  primaryToJson,
  recordToJson,
  serviceToJson,
  syncToJson,
  tagsToJson,
  type VersionJson,
  whyPrimaryRefusesLogins,
} from "./describe.ts";
export {
  changeConfig,
  configInForce,
  configOf,
  type ConfigWish,
  diffParameters,
  type ParameterChanges,
  type ParameterDifference,
  setMode,
} from "./config.ts";
export {
  type ClusterChanges,
  readClusterChanges,
  textOf,
} from "./cluster_settings.ts";
export { orderWork, setMaintenance, type WorkWish } from "./member_work.ts";
export {
  type ChangeOutcome,
  failOver,
  type FailoverWish,
  leaveRules,
  setPaused,
  setTags,
  switchOver,
} from "./wishes.ts";
export type { Leading } from "./leading.ts";
export { createProposer, type Proposer } from "./proposing.ts";
export type { Watch } from "./watch.ts";
export type { HbaChange } from "./hba_changes.ts";
