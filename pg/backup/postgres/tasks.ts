/**
 * The CPU-heavy work of backups and restores: storing, unpacking and verifying parts. Tasks and their results are plain
 * data and share no state, so they can run in worker processes.
 *
 * @module
 */
import { type ObjectStore, readObject } from "../archive/mod.ts";
import { verifyFilePages } from "./file_pages.ts";
import type { RetryOptions } from "./retries.ts";
import { type StoredPart, storePart, type StoreTask } from "./store_part.ts";
import { unpackPart, type UnpackTask } from "./unpack_part.ts";

const IN_PROCESS_CONCURRENCY = 4;

export type DataTask =
  | StoreTask
  | UnpackTask
  /** Reads an object, which throws if it is missing or damaged. */
  | { readonly kind: "check_object"; readonly key: string }
  /** Checks a file of a stopped database, and throws at a damaged page. */
  | { readonly kind: "check_pages"; readonly dataDir: string; readonly path: string };

/** The result of each kind of task. */
interface TaskResults {
  readonly store: StoredPart;
  /** The files that it wrote to. */
  readonly unpack: readonly string[];
  readonly check_object: null;
  /** The number of pages. */
  readonly check_pages: number;
}

/** A store whose tasks run in worker processes. */
export interface DelegatingStore extends ObjectStore {
  /** The number of concurrent tasks that keeps all workers busy. */
  readonly concurrency: number;
  /** Runs a task in a worker, and resolves with its result. It must not settle while the worker may still write. */
  delegate(task: DataTask, signal: AbortSignal): Promise<unknown>;
}

/** What a function that runs many tasks works with. */
export interface TaskContext extends RetryOptions {
  readonly store: ObjectStore;
}

/** Returns how many tasks should run concurrently on a store. */
export function concurrencyOf(store: ObjectStore | DelegatingStore): number {
  return "concurrency" in store ? store.concurrency : IN_PROCESS_CONCURRENCY;
}

/** Runs a task, in a worker if the store has any. Once the promise has settled, the task no longer writes. */
export async function runDataTask<T extends DataTask>(
  store: ObjectStore | DelegatingStore,
  task: T,
  signal: AbortSignal,
): Promise<TaskResults[T["kind"]]> {
  signal.throwIfAborted();
  const running = "delegate" in store ? store.delegate(task, signal) : perform(store, task, signal);
  // TypeScript can't relate the result to the task's kind. `perform` must agree with `TaskResults`.
  return await running as TaskResults[T["kind"]];
}

function perform(store: ObjectStore, task: DataTask, signal: AbortSignal): Promise<TaskResults[DataTask["kind"]]> {
  switch (task.kind) {
    case "store":
      return storePart(store, task, signal);
    case "unpack":
      return unpackPart(store, task, signal);
    case "check_object":
      return readObject(store, task.key).then(() => null);
    case "check_pages":
      return verifyFilePages(task.dataDir, task.path, signal);
  }
}
