/**
 * A pool of worker processes that compress, hash and encrypt backup data, and run the long tasks of `long_tasks.ts`.
 * They keep that work off the event loop that runs Raft, and spread it over several cores.
 *
 * @module
 */
import { backupWorkerCommand, type Clock, messageOf, present, systemClock } from "../../../base/mod.ts";
import { type Bytes, type ObjectStore, WAL_FOLDER } from "../../../pg/backup/archive/mod.ts";
import type { DelegatingStore, RetryOptions } from "../../../pg/backup/postgres/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { logger, lowestLogLevel } from "../../platform/observe/logger.ts";
import type { Protection } from "./envelope.ts";
import { callbacksOf, type RunLongTask } from "./long_tasks.ts";
import { type WorkerOpenRequest, type WorkerPriority, WorkerProcess } from "./worker_process.ts";
import { type ParentCall, performWorkerTask, type WorkerTask } from "./worker_protocol.ts";

/**
 * Backups, restores and long tasks run at low CPU priority, so that they do not slow PostgreSQL down. WAL archiving has
 * to keep up with PostgreSQL, so it runs at normal priority, and its workers stay alive longer between tasks.
 */
const PRIORITIES = { low: { nice: 10, idleMs: 5000 }, normal: { nice: 0, idleMs: 60_000 } };
/** One task computes while the other waits for the disk or the repository. */
const TASKS_PER_WORKER = 2;
/** A smaller object is cheaper to encode than to send to a worker. */
const MIN_DELEGATED_BYTES = 1024 * 1024;
/** After a worker has failed to start, no other is started for this long. */
const RESTART_AFTER_MS = 3_600_000;
const LOG = logger("backup");

/** How the tasks on an archive are run. */
interface Delegation {
  readonly archive: string;
  readonly protection: () => Protection;
  /** Set for long operations, which also run at low priority. */
  readonly retry: RetryOptions | null;
  readonly onStored: ((bytes: number) => void) | undefined;
}

/** The objects of one archive, with the means to process them outside this process. */
export interface ArchiveStore extends DelegatingStore {
  /** Runs a long task on them. Once the promise has settled, neither it nor its data tasks write any more. */
  readonly run: RunLongTask;
}

/**
 * The workers of one repository. They start on demand, and exit when idle. There is no queue, so each caller limits its
 * own concurrency. If no worker can be started, tasks run in this process.
 */
export class WorkerPool {
  readonly #openRequest: Omit<WorkerOpenRequest, "logLevel">;
  readonly #signal: AbortSignal;
  /** The command that starts a worker, or null to run all tasks in this process. */
  readonly #command: readonly string[] | null;
  readonly #clock: Clock;
  #workers: WorkerProcess[] = [];
  /** No worker is used before this time. A failed start moves it ahead, and `close` sets it to infinity. */
  #disabledUntilMs = -Infinity;

  constructor(
    name: string,
    settings: NodeConfig["backup"],
    signal: AbortSignal,
    command = backupWorkerCommand(),
    clock = systemClock(),
  ) {
    this.#clock = clock;
    this.#openRequest = { type: "open", name, settings };
    this.#signal = signal;
    this.#command = command;
    signal.addEventListener("abort", this.close);
  }

  /** The number of concurrent tasks that keeps all workers busy. */
  get concurrency(): number {
    return TASKS_PER_WORKER * this.#openRequest.settings.workers;
  }

  /** Closes all workers. It is an arrow function so that it can serve as an event listener. */
  readonly close = (): void => {
    this.#signal.removeEventListener("abort", this.close);
    this.#disabledUntilMs = Infinity;
    for (const worker of this.#workers) worker.close();
  };

  /** Resolves when the workers have ended. */
  async ended(): Promise<void> {
    await Promise.all(this.#workers.map(({ ended }) => ended));
  }

  /** Wraps an archive's store so that tasks, large uploads and WAL reads run in the workers. */
  storeFor(inProcess: ObjectStore, delegation: Delegation): ArchiveStore {
    const storeSignal = delegation.retry?.signal ?? this.#signal;
    const run = (task: WorkerTask, bytes: Bytes | null, signal: AbortSignal): Promise<unknown> =>
      this.#run(inProcess, delegation, task, bytes, signal);

    return {
      ...inProcess,
      concurrency: this.concurrency,
      run: ((name, input) => run({ kind: "long", name, input }, null, storeSignal)) as RunLongTask,
      delegate: (task, signal) => run(task, null, signal),
      create(key, bytes): Promise<"created" | "exists"> {
        if (bytes.length < MIN_DELEGATED_BYTES) return inProcess.create(key, bytes);
        return run({ kind: "create", key }, bytes, storeSignal) as Promise<"created" | "exists">;
      },
      read(key): Promise<Bytes | null> {
        if (!key.startsWith(`${WAL_FOLDER}/`)) return inProcess.read(key);
        return run({ kind: "read", key }, null, storeSignal) as Promise<Bytes | null>;
      },
    };
  }

  /** Runs a task in a worker, or on `inProcess` if none can be started. */
  async #run(
    inProcess: ObjectStore,
    delegation: Delegation,
    task: WorkerTask,
    bytes: Bytes | null,
    signal: AbortSignal,
  ): Promise<unknown> {
    const { archive, protection, retry, onStored } = delegation;
    const control = { signal, onProgress: retry?.onProgress ?? (() => {}) };
    const worker = this.#acquireWorker(retry || task.kind === "long" ? PRIORITIES.low : PRIORITIES.normal);
    if (worker === null) return await performWorkerTask(inProcess, task, bytes, control);

    const callbacks = callbacksOf(task.kind === "long" ? task.input : {});
    const answer = async (call: ParentCall, payload: Bytes, callSignal: AbortSignal): Promise<unknown> => {
      callSignal.throwIfAborted();
      switch (call.kind) {
        case "callback":
          return await present(callbacks.get(call.name), `the callback ${call.name}`)(...call.args);
        case "relay":
          return await this.#run(inProcess, delegation, { kind: "relayed" }, payload, callSignal);
        case "protection":
          return protection();
      }
    };
    const request = {
      type: "run",
      archive,
      protection: protection(),
      shouldRetry: retry !== null,
      task,
      callbacks: [...callbacks.keys()],
    } as const;
    const outcome = await worker.run(request, bytes, { ...control, answer }).catch((error) => {
      // The reason for an abort takes precedence over the error that it caused in the worker.
      signal.throwIfAborted();
      throw error;
    });
    if (outcome.kind === "not_started") {
      // The task was never sent to the worker, so running it here does not repeat it.
      worker.kill();
      this.#disableWorkers(outcome.why);
      return await performWorkerTask(inProcess, task, bytes, control);
    }

    onStored?.(outcome.storedBytes);
    return outcome.result;
  }

  /**
   * Picks an idle worker, starts a new one, or at the limit picks the least loaded. Null if workers are unavailable.
   */
  #acquireWorker(priority: WorkerPriority): WorkerProcess | null {
    if (this.#command === null || this.#signal.aborted || this.#clock.nowMs() < this.#disabledUntilMs) return null;
    this.#workers = this.#workers.filter((worker) => worker.acceptsTasks);
    const maxWorkers = this.#openRequest.settings.workers;
    const candidates = this.#workers.filter((worker) => worker.priority === priority);
    const [leastLoaded] = candidates.sort((a, b) => a.load - b.load);
    // The limit applies to each priority separately, so a backup can't take the workers that WAL archiving needs.
    const isAtLimit = candidates.length >= maxWorkers;
    if (leastLoaded && (leastLoaded.load === 0 || isAtLimit)) return leastLoaded;

    try {
      const open = { ...this.#openRequest, logLevel: lowestLogLevel() };
      const worker = new WorkerProcess(this.#command, open, priority, this.#clock);
      this.#workers.push(worker);
      return worker;
    } catch (error) {
      this.#disableWorkers(messageOf(error));
      return null;
    }
  }

  #disableWorkers(why: string): void {
    // Warn only once when several tasks see the same failure, and never re-enable a closed pool.
    if (this.#clock.nowMs() < this.#disabledUntilMs) return;
    this.#disabledUntilMs = this.#clock.nowMs() + RESTART_AFTER_MS;
    LOG.warning("backup_worker_start_failed", "Could not start a backup worker, using the main process", {
      reason: why,
      hint: "Make the pgraft binary readable by its OS user, or restart pgraft after an upgrade.",
    });
  }
}
