import { messageOf, Scope, sideModuleUrl, systemClock, type Timer } from "../../base/mod.ts";
import { logger } from "../platform/observe/logger.ts";
import { Libc } from "./data_path/io/libc.ts";
import {
  type ListeningPorts,
  type LoopSettings,
  type LoopStart,
  sumSessions,
  type ThreadCommand,
  type ThreadEvent,
} from "./data_path/loop/messages.ts";
import { SharedState } from "./data_path/loop/shared_state.ts";
import type { RouterJson } from "./schemas.ts";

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

  /** Some clients may still be on their way from one loop to another. */
  #closeQueuedClients(): void {
    for (const loop of this.#threads.keys()) {
      for (let client; (client = this.#shared.take(loop));) this.#libc.call.close(client.fd);
    }
  }

  /** If that fails, the running threads serve all clients, only slower. */
  #grow(): void {
    if (this.#scope.signal.aborted || this.#isGrowing) return;
    this.#isGrowing = true;
    this.#scope.spawn(() =>
      this.#startThread({ ...this.settings, listen: { read_write: null, read_only: null } })
        .catch((error) => LOG.warning("The router could not start another thread", { reason: messageOf(error) }))
        .finally(() => this.#isGrowing = false)
    );
  }

  async #startThread(settings: LoopSettings): Promise<ListeningPorts> {
    const [libc, index] = [this.#libc, this.size];
    const [wakeFd, handFd] = [libc.openEventFd(), libc.openEventFd()];
    // They outlive all threads, so that no write hits a reused descriptor.
    for (const fd of [wakeFd, handFd]) this.#scope.defer(() => void libc.call.close(fd));
    const start: LoopStart = { settings, index, memory: this.#shared.memory, wakeFd, handFd };
    const worker = new Worker(sideModuleUrl("router.js"), { type: "module", name: "pgraft_router" });
    const ready = Promise.withResolvers<ListeningPorts>();
    const ended = Promise.withResolvers<string | null>();
    let isOver = false;
    let deadline: Timer | undefined;
    const finish = (why: string | null): void => {
      isOver = true;
      deadline?.cancel();
      worker.terminate();
      ready.reject(
        new Error(
          `The router can't start: ${why ?? "The router has stopped"}; see read_write and read_only in [router]`,
        ),
      );
      ended.resolve(why);
    };
    worker.onmessage = ({ data }: MessageEvent<ThreadEvent>): void => {
      if (data.kind === "loaded") worker.postMessage(start);
      else if (data.kind === "ready") ready.resolve(data.ports);
      else if (data.kind === "stopped") finish(data.why);
      else if (data.kind === "needs_thread") this.#grow();
      else this.onEvent(data, index);
    };
    worker.onerror = (event): void => {
      event.preventDefault();
      finish(event.message);
    };
    const send = (command: ThreadCommand): void => {
      if (isOver) return;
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

/** Merges the statistics of all loops. */
export function mergeStats(parts: readonly RouterJson[]): RouterJson {
  return parts.reduce((one, other) => ({
    ...addUp(one, other),
    epoch: one.epoch,
    // Only the first loop listens, so only that is ever drained.
    drained: one.drained || other.drained,
    in_contact: one.in_contact && other.in_contact,
    sessions: sumSessions([...one.sessions, ...other.sessions]),
    longest_wait_ms: Math.max(one.longest_wait_ms, other.longest_wait_ms),
    refused: addUp(one.refused, other.refused),
    ended: addUp(one.ended, other.ended),
  }));
}

/** Adds up the fields that are numbers, and takes the rest from the first. */
function addUp<T extends Record<string, unknown>>(one: T, other: T): T {
  const sums = Object.entries(one).flatMap(([key, value]) =>
    typeof value === "number" ? [[key, value + Number(other[key])]] : []
  );
  return { ...one, ...Object.fromEntries(sums) };
}
