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
export { createScramVerifier } from "../../pg/instance/mod.ts";
export { plainSql } from "../../pg/sql/mod.ts";
export { type AdoptionReport, reportAdoption } from "./adoption.ts";
export { type AgentReports, isPostgresRunning } from "./agent_reports.ts";
export type { BackupStream } from "./backup_source.ts";
export {
  findSharedPostgres,
  resolveNodeBinaries,
  type SharedPostgres,
  type SharedPostgresOptions,
} from "./binaries.ts";
export {
  changeConfig,
  checkConfigChange,
  type CheckedConfigChange,
  type ConfigChange,
  currentClusterConfig,
  diffParameters,
  getConfigVersion,
  type ParameterChanges,
  type ParameterDifference,
  setSynchronousMode,
} from "./cluster_config.ts";
export {
  type ClusterChanges,
  flattenConfigVersion,
  parseClusterChanges,
} from "./cluster_settings.ts";
export {
  type ExtensionFilesResult,
  installExtensionFiles,
  writeExtensionFiles,
} from "./extension_files.ts";
export {
  type ExtensionCreateResult,
  type ExtensionInstallResult,
  installExtension,
} from "./extension_install.ts";
export {
  CONTROL_DATABASE,
  type ExtensionInstaller,
  type ExtensionInstallerOptions,
  startExtensionInstaller,
} from "./extension_installer.ts";
export {
  BACKUP_DOWNLOAD,
  downloadFromMember,
  findPostgres,
  type HaOptions,
  type HighAvailability,
  type LocalPostgres,
  refuseSyncRace,
  startHa,
} from "./ha.ts";
export {
  AGENT_IS_SILENT,
  configToJson,
  configVersionsToJson,
  countFailoverCandidates,
  explainToJson,
  historyRecordToJson,
  historyToJson,
  memberPostgresToJson,
  postgresStatus,
  primaryToJson,
  serviceToJson,
  syncToJson,
  tagsToJson,
  whyPrimaryRefusesLogins,
} from "./ha_responses.ts";
export type { HbaChange } from "./hba_changes.ts";
export {
  instanceOptions,
  postgresCertificatesOf,
  routerAccessOf,
} from "./instance_options.ts";
export * from "./drill.ts";
export * from "./job_runner.ts";
export { type JobView, membersToRestart } from "./job_steps.ts";
export {
  checkMemberStop,
  type MemberTaskRequest,
  requestMemberTask,
  setMaintenance,
  stopMember,
} from "./member_tasks.ts";
export {
  checkFailover,
  checkSwitchover,
  failOver,
  type FailoverRequest,
  type PrimaryChangeResult,
  removeFromSyncRules,
  setPaused,
  setTags,
  switchOver,
  waitForEpochAfter,
} from "./operator_requests.ts";
export type { PolicyLoop } from "./policy_loop.ts";
export { createProposer, type Proposer } from "./proposer.ts";
export { withRequestDeadline } from "./request_deadline.ts";
export {
  queryServerFacts,
  type ServerFacts,
  type WalSenderFacts,
} from "./server_facts.ts";
export {
  type SqlExecutor,
  type SqlExecutorOptions,
  startSqlExecutor,
} from "./sql_executor.ts";
export {
  copiesWithClient,
  endsWithSemicolon,
  redactSqlLiterals,
  statementWords,
  whyNotReplicable,
} from "./sql_statements.ts";
export {
  encodeSubmission,
  findSqlOperation,
  type OperationSource,
  operationToJson,
  type SqlSubmission,
  submissionIndex,
  waitForSqlOperation,
} from "./submit_sql.ts";
export { targetTableOf } from "./target_table.ts";
export {
  type SettingFault,
  validatePostgresSettings,
} from "./validate_settings.ts";
export { waitForClusterState } from "./wait_for_state.ts";
