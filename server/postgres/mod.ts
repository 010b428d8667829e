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
export type { Feed } from "./backups.ts";
export {
  binariesOf,
  type SharedPostgres,
  sharePostgres,
  type SharingOptions,
} from "./binaries.ts";
export { withEnd } from "./call_end.ts";
export {
  type ClusterChanges,
  readClusterChanges,
  textOf,
} from "./cluster_settings.ts";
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
export { type CreateOutcome, install, type InstallOutcome } from "./create.ts";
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
  type Executor,
  type ExecutorOptions,
  startExecutor,
} from "./executor.ts";
export { type FilesOutcome, installFiles, putFiles } from "./files.ts";
export { refusedByPostgres, type SettingFault } from "./given.ts";
export {
  BACKUP_FEED,
  findPostgres,
  type HaOptions,
  type HighAvailability,
  type LocalPostgres,
  startHa,
} from "./ha.ts";
export type { HbaChange } from "./hba_changes.ts";
export { accessOf, instanceOptions } from "./instance_options.ts";
export {
  CONTROL_DATABASE,
  type ExtensionKeeper,
  type KeeperOptions,
  keepExtension,
} from "./keeper.ts";
export type { Leading } from "./leading.ts";
export { orderWork, setMaintenance, type WorkWish } from "./member_work.ts";
export { createProposer, type Proposer } from "./proposing.ts";
export { refusalOf, statementWords, withoutValues } from "./statements.ts";
export {
  operationAt,
  type OperationSource,
  operationToJson,
  SQL_KINDS,
  type Submission,
  submissionCommand,
  submissionIndex,
  whenRun,
} from "./submit.ts";
export { targetTableOf } from "./target_table.ts";
export type { Watch } from "./watch.ts";
export {
  type ChangeOutcome,
  failOver,
  type FailoverWish,
  leaveRules,
  setPaused,
  setTags,
  switchOver,
} from "./wishes.ts";
