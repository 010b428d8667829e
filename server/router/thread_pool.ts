/**
 * Starts and stops the router's worker threads, and passes messages to and from them. The threads share counters and
 * hand clients to each other, so they also fail together: router.ts then creates a new pool.
 *
 * @module
 */
import { messageOf, Scope } from "../../base/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import { Libc } from "./data_path/io/libc.ts";
import type { ListeningPorts, LoopSettings, LoopStart, ThreadCommand, ThreadEvent } from "./data_path/ipc/messages.ts";
import { allocateSharedMemory, SharedState } from "./data_path/ipc/shared_state.ts";
import { RouterThread } from "./router_thread.ts";

const LOG = logger("router");
/** The commands that set state which a thread that starts later needs too. */
const REPLAYED_COMMANDS: readonly ThreadCommand["kind"][] = ["table", "lease", "certificates", "settings"];

/** The router's threads, each with one event loop. The first listens; more start as clients arrive. */
export class ThreadPool {
  readonly #libc = new Libc();
  readonly #shared: SharedState;
  readonly #threads: RouterThread[] = [];
  readonly #scope = new Scope();
  /** The last command of each replayed kind. */
  readonly #lastCommands = new Map<ThreadCommand["kind"], ThreadCommand>();
  readonly #ended = Promise.withResolvers<string | null>();
  /** Resolves when all threads have ended: with the reason of a failure, else null. */
  readonly ended = this.#ended.promise;
  #failure: string | null = null;
  #isGrowing = false;

  /** The hosts in `settings` must be IP addresses. `onEvent` also gets the index of the loop. */
  constructor(
    private readonly settings: LoopSettings,
    fileLimit: number,
    private readonly onEvent: (event: ThreadEvent, loop: number) => void,
  ) {
    this.#shared = new SharedState(allocateSharedMemory(fileLimit));
    this.#scope.defer(() => this.#ended.resolve(this.#failure));
    this.#scope.defer(() => this.#libc.close());
    this.#scope.defer(() => this.#closeQueuedClients());
  }

  get size(): number {
    return this.#threads.length;
  }

  get isHung(): boolean {
    return this.#shared.hasHungLoop(this.nowMs());
  }

  get clients(): number {
    return this.#shared.totalClients();
  }

  /**
   * Starts the first thread.
   *
   * @throws {Error} When it can't listen.
   */
  async start(): Promise<ListeningPorts> {
    try {
      return await this.#startThread(this.settings);
    } catch (error) {
      await this.stop();
      throw error;
    }
  }

  /** The loops' monotonic time. It is -Infinity once the pool stops, so that any lease based on it has expired. */
  nowMs(): number {
    return this.#scope.signal.aborted ? -Infinity : this.#libc.nowMs();
  }

  /** Sends a command to all threads. */
  send(command: ThreadCommand): void {
    if (REPLAYED_COMMANDS.includes(command.kind)) {
      this.#lastCommands.set(command.kind, command);
    }
    for (const thread of this.#threads) thread.send(command);
  }

  sendTo(loop: number, command: ThreadCommand): void {
    this.#threads[loop]?.send(command);
  }

  /** Stops all threads and their sessions. They depend on each other, so this also happens when one of them ends. */
  stop(why: string | null = null): Promise<void> {
    if (!this.#scope.signal.aborted) this.#failure = why;
    return this.#scope.close();
  }

  /** Closes the clients that were handed to a loop which never took them. */
  #closeQueuedClients(): void {
    for (const loop of this.#threads.keys()) {
      for (let client = this.#shared.take(loop); client; client = this.#shared.take(loop)) {
        this.#libc.call.close(client.fd);
      }
    }
  }

  /** Starts another thread. If that fails, the running threads serve all clients, only slower. */
  #grow(): void {
    if (this.#scope.signal.aborted || this.#isGrowing) return;
    this.#isGrowing = true;
    this.#scope.spawn(() =>
      this.#startThread({ ...this.settings, listen: { read_write: null, read_only: null } })
        .catch((error) =>
          LOG.warning("router_thread_start_failed", "Could not start an additional router thread", {
            reason: messageOf(error),
          })
        )
        .finally(() => {
          this.#isGrowing = false;
        })
    );
  }

  /** Opens an eventfd that outlives all threads, so that no write hits a reused descriptor. */
  #openEventFd(): number {
    const fd = this.#libc.openEventFd();
    this.#scope.defer(() => {
      this.#libc.call.close(fd);
    });
    return fd;
  }

  /** Starts the next thread. Calls must not overlap, because its index is the current size of the pool. */
  async #startThread(settings: LoopSettings): Promise<ListeningPorts> {
    const libc = this.#libc;
    const index = this.size;
    const wakeFd = this.#openEventFd();
    const handFd = this.#openEventFd();

    const start: LoopStart = { settings, index, memory: this.#shared.memory, wakeFd, handFd };
    const thread = new RouterThread(start, libc, this.#shared, (event) => {
      if (event.kind === "needs_thread") this.#grow();
      else this.onEvent(event, index);
    });
    const ports = await thread.ready;

    // Send the current state before `addLoop` lets the first loop hand clients to the new one.
    this.#threads.push(thread);
    for (const command of this.#lastCommands.values()) thread.send(command);
    this.#shared.addLoop(handFd);
    this.#scope.spawn(() => thread.ended);
    this.#scope.onAbort(() => thread.stop());
    thread.ended.then((why) => this.stop(why));
    return ports;
  }
}
