/**
 * Starts and stops the router's worker threads, and passes messages to and from them. The threads share counters and
 * hand clients to each other, so they also fail together: router.ts then creates a new pool.
 *
 * @module
 */
import { messageOf, Scope, sideModuleUrl, systemClock, type Timer } from "../../base/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import { Libc } from "./data_path/io/libc.ts";
import type { ListeningPorts, LoopSettings, LoopStart, ThreadCommand, ThreadEvent } from "./data_path/ipc/messages.ts";
import { SharedState } from "./data_path/ipc/shared_state.ts";

const LOG = logger("router");
/** A thread that has not stopped by then is terminated, and its sockets stay open. */
const STOP_TIMEOUT_MS = 3000;

/** One of a router's loops in its thread. */
interface RouterThread {
  /** The thread blocks in epoll, so this also signals an eventfd to wake it. */
  send(command: ThreadCommand): void;
  /** Resolves when the thread has ended: with the reason of a failure, else null. */
  readonly ended: Promise<string | null>;
}

/** The router's threads, each with one event loop. The first listens; more start as clients arrive. */
export class ThreadPool {
  readonly #libc = new Libc();
  readonly #shared = new SharedState();
  readonly #threads: RouterThread[] = [];
  readonly #scope = new Scope();
  /** The last routing table, lease and certificates, which are replayed to threads that start later. */
  readonly #lastCommands = new Map<string, ThreadCommand>();
  readonly #ended = Promise.withResolvers<string | null>();
  /** Resolves when all threads have ended: with the reason of a failure, else null. */
  readonly ended = this.#ended.promise;
  #failure: string | null = null;
  #isGrowing = false;

  /** The hosts in `settings` must be IP addresses. `onEvent` also gets the index of the loop. */
  constructor(
    private readonly settings: LoopSettings,
    private readonly onEvent: (event: ThreadEvent, loop: number) => void,
  ) {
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
    return this.#shared.clients().reduce((sum, count) => sum + count, 0);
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

  /** The loops' monotonic time. Once the pool stops, a lease that begins at this time has expired. */
  nowMs(): number {
    return this.#scope.signal.aborted ? -Infinity : this.#libc.nowMs();
  }

  /** Sends a command to all threads. */
  send(command: ThreadCommand): void {
    if (["table", "lease", "certificates", "settings"].includes(command.kind)) {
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
        .catch((error) => LOG.warning("The router could not start another thread", { reason: messageOf(error) }))
        .finally(() => {
          this.#isGrowing = false;
        })
    );
  }

  async #startThread(settings: LoopSettings): Promise<ListeningPorts> {
    const libc = this.#libc;
    const index = this.size;
    const wakeFd = libc.openEventFd();
    const handFd = libc.openEventFd();
    // They outlive all threads, so that no write hits a reused descriptor.
    this.#scope.defer(() => {
      libc.call.close(handFd);
      libc.call.close(wakeFd);
    });

    const start: LoopStart = { settings, index, memory: this.#shared.memory, wakeFd, handFd };
    const worker = new Worker(sideModuleUrl("router.js"), { type: "module", name: "pgraft_router" });
    const ready = Promise.withResolvers<ListeningPorts>();
    const ended = Promise.withResolvers<string | null>();
    let hasEnded = false;
    let deadline: Timer | undefined;
    const finish = (why: string | null): void => {
      hasEnded = true;
      deadline?.cancel();
      worker.terminate();
      // This has no effect on a thread that has already started.
      ready.reject(
        new Error(
          `The router can't start: ${why ?? "The router has stopped"}; see read_write and read_only in [router]`,
        ),
      );
      ended.resolve(why);
    };

    worker.onmessage = ({ data: event }: MessageEvent<ThreadEvent>): void => {
      switch (event.kind) {
        case "loaded":
          return worker.postMessage(start);
        case "ready":
          return ready.resolve(event.ports);
        case "stopped":
          return finish(event.why);
        case "needs_thread":
          return this.#grow();
        default:
          return this.onEvent(event, index);
      }
    };
    worker.onerror = (event): void => {
      event.preventDefault();
      finish(event.message);
    };

    const send = (command: ThreadCommand): void => {
      if (hasEnded) return;
      if (command.kind === "stop") deadline = systemClock().after(STOP_TIMEOUT_MS, () => finish("It hangs"));
      this.#shared.setBusy(index, libc.nowMs());
      worker.postMessage(command);
      libc.call.eventfd_write(wakeFd, 1n);
    };

    const ports = await ready.promise;
    this.#threads.push({ send, ended: ended.promise });
    this.#lastCommands.forEach(send);
    this.#shared.addLoop(handFd);
    this.#scope.spawn(() => ended.promise);
    this.#scope.onAbort(() => send({ kind: "stop" }));
    ended.promise.then((why) => this.stop(why));
    return ports;
  }
}
