import { getPriority } from "node:os";
import {
  backupWorkerCommand,
  followText,
  messageOf,
  normalNice,
  queueWrite,
  systemClock,
  type Timer,
  withTimeout,
} from "../../../base/mod.ts";
import {
  ArchiveDamage,
  type Bytes,
  type ObjectStore,
  ReplacedKey,
  RepositoryUnavailable,
} from "../../../pg/backup/archive/mod.ts";
import {
  type BackupProgress,
  type DelegatingStore,
  InsufficientSpace,
  type RetryOptions,
} from "../../../pg/backup/postgres/mod.ts";
import type { NodeConfig } from "../../platform/config/node_config.ts";
import { logger } from "../../platform/observe/logger.ts";
import type { Protection } from "./envelope.ts";
import {
  performWorkerTask,
  readFrames,
  sendFrame,
  type TaskRequest,
  WORKER_COMMAND,
  WORKER_VERSION,
  type WorkerReply,
  type WorkerRequest,
  type WorkerTask,
} from "./worker_protocol.ts";

/**
 * Long work gives way to PostgreSQL. The archiver must keep up with it, and needs a worker again with each segment.
 */
const PRIORITIES = { low: { nice: 10, idleMs: 5000 }, normal: { nice: 0, idleMs: 60_000 } };
type Priority = typeof PRIORITIES["low"];
/** One task computes while the other waits for the disk or the target. */
const TASKS_PER_WORKER = 2;
/** A smaller object costs less than handing it over. */
const MIN_DELEGATED_BYTES = 1024 * 1024;
const START_TIMEOUT_MS = 60_000;
const RESTART_AFTER_MS = 3_600_000;
/** A worker is killed if a task takes this long. The target's own limits end every task sooner. */
const TASK_TIMEOUT_MS = 2 * 3_600_000;
const CANCEL_TIMEOUT_MS = 60_000;
const MAX_STDERR_CHARACTERS = 300;
const STDERR_TIMEOUT_MS = 1000;
const KEPT_ERRORS: Readonly<Record<string, new (message: string) => Error>> = {
  ArchiveDamage,
  InsufficientSpace,
  ReplacedKey,
  RepositoryUnavailable,
};
const LOG = logger("backup");

type OpenRequest = Extract<WorkerRequest, { type: "open" }>;
type Finished = { readonly result: unknown; readonly storedBytes: number };

/** One worker process. It ends when its input is closed, so also with this process. */
class WorkerProcess {
  readonly priority: Priority;
  /** Resolves with null once it takes tasks, or with why it never will. */
  readonly started: Promise<string | null>;
  /** Resolves with its last words. */
  readonly ended: Promise<string>;
  readonly #clock = systemClock();
  readonly #child: Deno.ChildProcess;
  readonly #writer: WritableStreamDefaultWriter<Uint8Array>;
  readonly #tasks = new Map<number, PromiseWithResolvers<Finished> & { onProgress?: BackupProgress | undefined }>();
  #nextId = 0;
  #load = 0;
  #idle: Timer | null = null;
  #isOpen = true;
  #hasEnded = false;

  constructor(command: readonly string[], open: OpenRequest, priority: Priority) {
    this.priority = priority;
    this.#child = new Deno.Command("nice", {
      args: ["-n", String(Math.max(0, normalNice() + priority.nice - getPriority(0))), ...command, WORKER_COMMAND],
      cwd: "/",
      env: { NO_COLOR: "1", DENO_NO_UPDATE_CHECK: "1" },
      stdin: "piped",
      stdout: "piped",
      stderr: "piped",
    }).spawn();
    this.#writer = this.#child.stdin.getWriter();
    sendFrame(this.#writer, open);
    const ready = Promise.withResolvers<string | null>();
    this.ended = this.#follow(ready.resolve);
    this.started = withTimeout(Promise.race([ready.promise, this.ended]), {
      clock: this.#clock,
      timeoutMs: START_TIMEOUT_MS,
    })
      .then((result) => result ? result.value : "it does not start in time");
  }

  /** How many tasks it has; null once it takes no more. */
  load(): number | null {
    return this.#isOpen ? this.#load : null;
  }

  /** Returns null if the process has not started. */
  async run(
    request: Omit<TaskRequest, "id">,
    bytes: Bytes | null,
    signal: AbortSignal,
    onProgress?: BackupProgress,
  ): Promise<Finished | null> {
    const id = this.#nextId++;
    const kill = (): void => this.kill();
    const timers = [this.#clock.after(TASK_TIMEOUT_MS, kill)];
    const cancel = (): void => {
      sendFrame(this.#writer, { type: "cancel", id });
      timers.push(this.#clock.after(CANCEL_TIMEOUT_MS, kill));
    };
    this.#load += 1;
    this.#idle?.cancel();
    try {
      if (await this.started !== null) return null;
      signal.throwIfAborted();
      const task = { ...Promise.withResolvers<Finished>(), onProgress };
      this.#tasks.set(id, task);
      signal.addEventListener("abort", cancel);
      sendFrame(this.#writer, { ...request, id }, bytes);
      if (this.#hasEnded) this.#failTasks(await this.ended);
      return await task.promise;
    } finally {
      signal.removeEventListener("abort", cancel);
      for (const timer of timers) timer.cancel();
      this.#tasks.delete(id);
      if (--this.#load === 0 && this.#isOpen) this.#idle = this.#clock.after(this.priority.idleMs, () => this.close());
    }
  }

  close(): void {
    this.#isOpen = false;
    this.#idle?.cancel();
    queueWrite(this.#writer, null);
  }

  kill(): void {
    this.close();
    try {
      this.#child.kill("SIGKILL");
    } catch {
      // It has ended.
    }
  }

  async #follow(onStarted: (why: string | null) => void): Promise<string> {
    await using stderr = followText(this.#child.stderr, (text) => text.slice(-MAX_STDERR_CHARACTERS));
    try {
      for await (const { message, bytes } of readFrames<WorkerReply>(this.#child.stdout)) {
        if (message.type === "ready") {
          onStarted(message.version === WORKER_VERSION ? null : `the installed pgraft is ${message.version} by now`);
          continue;
        }
        const task = this.#tasks.get(message.id);
        if (message.type === "progress") task?.onProgress?.(message.text);
        else if (message.type === "failed") task?.reject(new (KEPT_ERRORS[message.name] ?? Error)(message.message));
        else task?.resolve(message.result === "bytes" ? { ...message, result: bytes } : message);
      }
    } catch {
      this.kill();
    }
    this.close();
    const { code, signal } = await this.#child.status;
    const said = (await stderr.text({ clock: this.#clock, timeoutMs: STDERR_TIMEOUT_MS })).replace(/\s+/g, " ");
    const why = `${signal ?? `exit code ${code}`}${said && `, "${said}"`}`;
    this.#hasEnded = true;
    this.#failTasks(why);
    return why;
  }

  #failTasks(why: string): void {
    const error = new Error(`A backup worker has ended (${why}): if memory is short, lower workers in [backup]`);
    for (const { reject } of this.#tasks.values()) reject(error);
  }
}

/** How the tasks on an archive are run. */
interface Delegation {
  readonly archive: string;
  readonly protection: () => Protection;
  /** Work that can wait for its target can also wait for a core. */
  readonly retry: RetryOptions | null;
  readonly onStored: ((bytes: number) => void) | undefined;
}

/**
 * The processes that compress, hash and encrypt for one target. They start on demand, and end when idle. There is no
 * queue: each caller bounds its tasks. If no worker can be started, this process does the work.
 */
export class WorkerPool {
  readonly #open: OpenRequest;
  readonly #signal: AbortSignal;
  readonly #command: readonly string[] | null;
  readonly #clock = systemClock();
  #workers: WorkerProcess[] = [];
  #startsAgainMs = -Infinity;

  constructor(name: string, settings: NodeConfig["backup"], signal: AbortSignal, command = backupWorkerCommand()) {
    this.#open = { type: "open", name, settings };
    this.#signal = signal;
    this.#command = command;
    signal.addEventListener("abort", this.close);
  }

  /** Bound, to serve as a listener. */
  readonly close = (): void => {
    this.#signal.removeEventListener("abort", this.close);
    this.#startsAgainMs = Infinity;
    for (const worker of this.#workers) worker.close();
  };

  /** Resolves when the workers have ended. */
  async ended(): Promise<void> {
    await Promise.all(this.#workers.map(({ ended }) => ended));
  }

  /** Hands the tasks and the large objects of an archive's store to the workers. */
  storeFor(own: ObjectStore, { archive, protection, retry, onStored }: Delegation): DelegatingStore {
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
      if (worker) {
        worker.kill();
        this.#giveUp(await worker.started);
      }
      return await performWorkerTask(own, task, bytes, signal);
    };
    return {
      ...own,
      concurrency: TASKS_PER_WORKER * maxWorkers,
      delegate: (task, signal) => run(task, null, signal),
      create: (key, bytes) =>
        bytes.length < MIN_DELEGATED_BYTES
          ? own.create(key, bytes)
          : run({ kind: "create", key }, bytes) as ReturnType<ObjectStore["create"]>,
      read: (key) => key.startsWith("wal/") ? run({ kind: "read", key }, null) as Promise<Bytes | null> : own.read(key),
    };
  }

  #choose(priority: Priority, maxWorkers: number): WorkerProcess | null {
    if (this.#command === null || this.#signal.aborted || this.#clock.nowMs() < this.#startsAgainMs) return null;
    this.#workers = this.#workers.filter((worker) => worker.load() !== null);
    const fitting = this.#workers.filter((worker) => worker.priority === priority);
    const [idlest] = fitting.sort((a, b) => (a.load() ?? 0) - (b.load() ?? 0));
    if (idlest && (idlest.load() === 0 || fitting.length >= maxWorkers)) return idlest;
    try {
      const worker = new WorkerProcess(this.#command, this.#open, priority);
      this.#workers.push(worker);
      return worker;
    } catch (error) {
      this.#giveUp(messageOf(error));
      return null;
    }
  }

  #giveUp(why: string | null): void {
    if (this.#clock.nowMs() < this.#startsAgainMs) return;
    this.#startsAgainMs = this.#clock.nowMs() + RESTART_AFTER_MS;
    LOG.warning(
      "No backup worker starts, so this process does that work on one core. Let its user read the program, or restart after an upgrade",
      { why },
    );
  }
}
