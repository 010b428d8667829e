/**
 * PostgreSQL on one node.
 *
 * - High availability: the node runs the local agent, collects the reports of all agents, runs the failover
 *   policy while it is the Raft leader, and carries out operators' requests.
 * - Replicated SQL: statements go through the Raft log, and the primary runs them once and in order.
 * - The extension `pgraft`: the node installs its files and creates its functions in databases.
 *
 * @module
 */
export { plainSql } from "../../pg/sql/mod.ts";
export { type AdoptionReport, reportAdoption } from "./adoption.ts";
export type { Watch } from "./agent_reports.ts";
export type { Feed } from "./backup_source.ts";
export {
  binariesOf,
  type SharedPostgres,
  sharePostgres,
  type SharingOptions,
} from "./binaries.ts";
export {
  changeConfig,
  configInForce,
  configOf,
  type ConfigWish,
  diffParameters,
  type ParameterChanges,
  type ParameterDifference,
  setMode,
} from "./cluster_config.ts";
export {
  type ClusterChanges,
  readClusterChanges,
  textOf,
} from "./cluster_settings.ts";
export {
  type FilesOutcome,
  installFiles,
  putFiles,
} from "./extension_files.ts";
export {
  type CreateOutcome,
  install,
  type InstallOutcome,
} from "./extension_install.ts";
export {
  CONTROL_DATABASE,
  type ExtensionKeeper,
  type KeeperOptions,
  keepExtension,
} from "./extension_installer.ts";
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
} from "./ha_responses.ts";
export type { HbaChange } from "./hba_changes.ts";
export { accessOf, instanceOptions } from "./instance_options.ts";
export { orderWork, setMaintenance, type WorkWish } from "./member_tasks.ts";
export {
  type ChangeOutcome,
  failOver,
  type FailoverWish,
  leaveRules,
  setPaused,
  setTags,
  switchOver,
} from "./operator_requests.ts";
export type { Leading } from "./policy_loop.ts";
export { createProposer, type Proposer } from "./proposer.ts";
export { withEnd } from "./request_deadline.ts";
export {
  type Executor,
  type ExecutorOptions,
  startExecutor,
} from "./sql_executor.ts";
export { refusalOf, statementWords, withoutValues } from "./sql_statements.ts";
export {
  operationAt,
  type OperationSource,
  operationToJson,
  SQL_KINDS,
  type Submission,
  submissionCommand,
  submissionIndex,
  whenRun,
} from "./submit_sql.ts";
export { targetTableOf } from "./target_table.ts";
export { refusedByPostgres, type SettingFault } from "./validate_settings.ts";
