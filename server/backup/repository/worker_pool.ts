/**
 * A pool of worker processes that compress, hash and encrypt backup data. They keep that work off the event loop that
 * runs Raft, and spread it over several cores.
 *
 * @module
 */
import { backupWorkerCommand, messageOf, systemClock } from "../../../base/mod.ts";
import type { Bytes, ObjectStore } from "../../../pg/backup/archive/mod.ts";
import type { DelegatingStore, RetryOptions } from "../../../pg/backup/postgres/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { logger } from "../../platform/observe/logger.ts";
import type { Protection } from "./envelope.ts";
import { type OpenRequest, type WorkerPriority, WorkerProcess } from "./worker_process.ts";
import { performWorkerTask, type WorkerTask } from "./worker_protocol.ts";

/** Backups and restores yield to PostgreSQL. WAL archiving must keep up with it, and soon needs its worker again. */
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

/**
 * The workers of one repository. They start on demand, and exit when idle. There is no queue, so each caller limits its
 * own concurrency. If no worker can be started, tasks run in this process.
 */
export class WorkerPool {
  readonly #open: OpenRequest;
  readonly #signal: AbortSignal;
  readonly #command: readonly string[] | null;
  readonly #clock = systemClock();
  #workers: WorkerProcess[] = [];
  #disabledUntilMs = -Infinity;

  constructor(name: string, settings: NodeConfig["backup"], signal: AbortSignal, command = backupWorkerCommand()) {
    this.#open = { type: "open", name, settings };
    this.#signal = signal;
    this.#command = command;
    signal.addEventListener("abort", this.close);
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

  /** Wraps an archive's store so that data tasks, large uploads and WAL reads run in the workers. */
  storeFor(inProcess: ObjectStore, { archive, protection, retry, onStored }: Delegation): DelegatingStore {
    const maxWorkers = this.#open.settings.workers;
    const run = async (
      task: WorkerTask,
      bytes: Bytes | null,
      signal = retry?.signal ?? this.#signal,
    ): Promise<unknown> => {
      const worker = this.#choose(retry ? PRIORITIES.low : PRIORITIES.normal, maxWorkers);
      const request = { type: "run", archive, protection: protection(), shouldRetry: retry !== null, task } as const;
      const finished = await worker?.run(request, bytes, signal, retry?.onProgress).catch((error) => {
        signal.throwIfAborted();
        throw error;
      });
      if (finished) {
        onStored?.(finished.storedBytes);
        return finished.result;
      }

      // There is no worker, or it failed to start.
      if (worker) {
        worker.kill();
        this.#disableWorkers(await worker.started);
      }
      return await performWorkerTask(inProcess, task, bytes, signal);
    };

    return {
      ...inProcess,
      concurrency: TASKS_PER_WORKER * maxWorkers,
      delegate: (task, signal) => run(task, null, signal),
      create: (key, bytes) =>
        bytes.length < MIN_DELEGATED_BYTES
          ? inProcess.create(key, bytes)
          : run({ kind: "create", key }, bytes) as ReturnType<ObjectStore["create"]>,
      read: (key) =>
        key.startsWith("wal/") ? run({ kind: "read", key }, null) as Promise<Bytes | null> : inProcess.read(key),
    };
  }

  /**
   * Picks an idle worker, starts a new one, or at the limit picks the least loaded. Null if workers are unavailable.
   */
  #choose(priority: WorkerPriority, maxWorkers: number): WorkerProcess | null {
    if (this.#command === null || this.#signal.aborted || this.#clock.nowMs() < this.#disabledUntilMs) return null;
    this.#workers = this.#workers.filter((worker) => worker.isOpen);
    const candidates = this.#workers.filter((worker) => worker.priority === priority);
    const [leastLoaded] = candidates.sort((a, b) => a.load - b.load);
    if (leastLoaded && (leastLoaded.load === 0 || candidates.length >= maxWorkers)) return leastLoaded;

    try {
      const worker = new WorkerProcess(this.#command, this.#open, priority);
      this.#workers.push(worker);
      return worker;
    } catch (error) {
      this.#disableWorkers(messageOf(error));
      return null;
    }
  }

  #disableWorkers(why: string | null): void {
    if (this.#clock.nowMs() < this.#disabledUntilMs) return;
    this.#disabledUntilMs = this.#clock.nowMs() + RESTART_AFTER_MS;
    LOG.warning(
      "No backup worker starts, so this process does that work on one core. Let its user read the program, or restart after an upgrade",
      { why },
    );
  }
}
