/**
 * Real nodes with PostgreSQL for system tests and benchmarks, with fault injection and clients that record the
 * outcome of each write.
 *
 * @module
 */
export {
  authorityFileOf,
  type PgCluster,
  type PgClusterOptions,
  type PrimaryEpoch,
  startPgCluster,
  withPgCluster,
} from "./cluster.ts";
export {
  connectToWritable,
  IMPATIENT,
  type InsertOutcome,
  type Ledger,
  LEDGER_TABLE,
  type LedgerOptions,
  type LedgerRow,
  startLedger,
} from "./ledger.ts";
export type { PgLocation, PgNode } from "./node.ts";
export { commandLineOf, pidsInDirectory, processesNaming } from "./processes.ts";
export { checkLedger, type LedgerVerdict } from "./verdict.ts";
export type { ExplainView, FindingView, PgClusterView, PgMemberView, RecordView } from "./views.ts";
export {
  connectPostgres,
  frontendMessage,
  requestCancel,
  startup,
  TEST_PASSWORD,
  type WireAddress,
  type WireConnection,
  type WireConnectOptions,
  WireError,
  type WireFailure,
  type WireResult,
} from "./wire.ts";
