/**
 * One local PostgreSQL: its programs, directory, files, processes and connections. Everything that
 * touches a server stands here; who is primary is decided elsewhere.
 *
 * @module
 */
export { surveyAdoption } from "./adoption_survey.ts";
export {
  type Binaries,
  endOfLifeWarning,
  findBinaries,
  syncRaceFixedIn,
} from "./binaries.ts";
export {
  checkPostgresConfig,
  type PostgresConfigInput,
  type PostgresConfigProblem,
} from "./config_check.ts";
export { checkDataPath } from "./backup_copy.ts";
export {
  type BackupFile,
  type BackupListing,
  listBackup,
  type Tablespace,
} from "./backup_files.ts";
export {
  requireLsn,
  startBackupStatement,
  stopBackupStatement,
  WAL_END_QUERY,
} from "./backup_source.ts";
export { connectAtSocket, type DedicatedConnection } from "./connection.ts";
export { freeBytesAt } from "./disk.ts";
export { killProcessesIn } from "./initialize.ts";
export { ARCHIVE_SLOT } from "./sessions.ts";
export { makeLocation } from "./tablespaces.ts";
export { historyFileName } from "./timelines.ts";
export {
  segmentOf,
  segmentOfName,
  type WalFile,
  walSegmentName,
} from "./wal_segments.ts";
export {
  type ControlData,
  type ControlState,
  parseControl,
  readControl,
  type ShutdownCheckpoint,
} from "./control_file.ts";
export {
  admitsNoQuery,
  InstanceError,
  type InstanceErrorCode,
} from "./errors.ts";
export { formatHba, type HbaOptions, OPERATION_ROLE } from "./hba.ts";
export type * from "./hba_types.ts";
export { dataMajor } from "./inspect.ts";
export { createInstance } from "./instance.ts";
export { dataDirParentProblem } from "./instance_context.ts";
export type * from "./login_types.ts";
export {
  type CommandOptions,
  runCommand,
  spawnCommand,
  type SubprocessResult,
} from "./processes.ts";
export { isHotStandbyOffError } from "./promote_lower_limits.ts";
export { ownedReason } from "./settings.ts";
export type * from "./slot_types.ts";
export type * from "./stop_types.ts";
export { readTls, type TlsKind, tlsPaths } from "./tls.ts";
export type * from "./types.ts";
export { type DataUpgrade, prepareDataUpgrade } from "./upgrade.ts";
export type { UpgradeMark } from "./upgrade_mark.ts";
export type { UpgradeTarget } from "./upgrade_programs.ts";
export { createScramVerifier } from "./verifier.ts";
