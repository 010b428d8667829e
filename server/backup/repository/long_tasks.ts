/**
 * The tasks whose time and memory grow with the database or the archive. A node runs them in a worker process, with
 * `repository.archive(id).run(name, input)`, because a million files would stall Raft for many seconds.
 *
 * A task's input and result must survive JSON. The exception is a function at the top level of the input: it stays in
 * the node, and is called from the worker. It must return a promise, of JSON or of bytes.
 *
 * @module
 */
import type { Lsn } from "../../../base/mod.ts";
import {
  auditArchive,
  type AuditDepth,
  listWalExcerpt,
  prepareMove,
  type ReadWalRange,
  removeArchive,
  removeBackupObjects,
  removeExpiredWal,
  type WalArchive,
  type WalHistory,
} from "../../../pg/backup/archive/mod.ts";
import {
  checkChangedDatabases,
  findDefects,
  restoreAsTest,
  storeBackupFiles,
  type TaskContext,
} from "../../../pg/backup/postgres/mod.ts";

interface OnArchive {
  readonly archive: WalArchive;
}

interface Audit extends OnArchive {
  readonly readWal: ReadWalRange;
  readonly depth: AuditDepth;
}

interface WalSpan {
  readonly history: WalHistory;
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
}

const LONG_TASKS = {
  store_backup_files: storeBackupFiles,
  check_changed_databases: checkChangedDatabases,
  find_defects: findDefects,
  restore_as_test: restoreAsTest,
  audit: ({ store }: TaskContext, { archive, readWal, depth }: Audit) => auditArchive(store, archive, readWal, depth),
  list_wal: ({ store }: TaskContext, { history, ...span }: WalSpan) => listWalExcerpt(store, history, span),
  prepare_move: ({ store }: TaskContext, { archive }: OnArchive) => prepareMove(store, archive),
  remove_backup: ({ store }: TaskContext, { id }: { readonly id: string }) => removeBackupObjects(store, id),
  remove_expired_wal: ({ store }: TaskContext, { archive }: OnArchive) => removeExpiredWal(store, archive),
  remove_archive: ({ store }: TaskContext, { backupIds }: { readonly backupIds: readonly string[] }) =>
    removeArchive(store, backupIds),
};

type LongTasks = typeof LONG_TASKS;

/** Runs a long task, and resolves with its result. */
export type RunLongTask = <Name extends keyof LongTasks>(
  name: Name,
  input: Parameters<LongTasks[Name]>[1],
) => ReturnType<LongTasks[Name]>;

/** A long task, as it is sent to a worker. */
export interface LongTask {
  readonly kind: "long";
  readonly name: keyof LongTasks;
  readonly input: object;
}

/** Returns the functions in a task's input, by name. */
export function callbacksOf(input: object): Map<string, (...args: unknown[]) => Promise<unknown>> {
  return new Map(Object.entries(input).filter(([, value]) => typeof value === "function"));
}

/** Runs a long task in this process. */
export function performLongTask(context: TaskContext, { name, input }: LongTask): Promise<unknown> {
  // `RunLongTask` has checked that the input belongs to the name.
  return LONG_TASKS[name](context, input as never);
}
