/**
 * The main thread's handle on one worker thread of the router. data_path/loop/worker.ts is the other side.
 *
 * ```text
 * worker:  loaded           ready        stopped
 *                \         /            /
 * main:           LoopStart    ...  stop
 * ```
 *
 * @module
 */
import { sideModuleUrl, systemClock, type Timer } from "../../base/mod.ts";
import type { Libc } from "./data_path/io/libc.ts";
import type { ListeningPorts, LoopStart, ThreadCommand, ThreadEvent } from "./data_path/ipc/messages.ts";
import type { SharedState } from "./data_path/ipc/shared_state.ts";

/** A thread that has not stopped by then is terminated, and its sockets stay open. */
const STOP_TIMEOUT_MS = 3000;

/** A worker with one event loop. It starts when it is constructed. */
export class RouterThread {
  readonly #worker = new Worker(sideModuleUrl("router.js"), { type: "module", name: "pgraft_router" });
  readonly #ready = Promise.withResolvers<ListeningPorts>();
  readonly #ended = Promise.withResolvers<string | null>();
  /** Resolves when the loop runs, and rejects if the thread ends before that. */
  readonly ready = this.#ready.promise;
  /** Resolves when the thread has ended: with the reason of a failure, else null. */
  readonly ended = this.#ended.promise;
  #hasEnded = false;
  #stopTimer: Timer | null = null;

  constructor(
    private readonly start: LoopStart,
    private readonly libc: Libc,
    private readonly shared: SharedState,
    private readonly onEvent: (event: ThreadEvent) => void,
  ) {
    this.#worker.onmessage = ({ data }): void => this.#onMessage(data);
    this.#worker.onerror = (event): void => {
      // Otherwise the error would propagate to the main thread, and end the process.
      event.preventDefault();
      this.#terminate(event.message);
    };
  }

  /** Sends a command. The thread blocks in epoll, so this also signals an eventfd to wake it. */
  send(command: ThreadCommand): void {
    if (this.#hasEnded) return;
    // From now on the loop counts as busy, so one that never wakes up is detected as hung.
    this.shared.setBusy(this.start.index, this.libc.nowMs());
    this.#worker.postMessage(command);
    // Post first, so that the command is there when the thread wakes. A failed wake-up is detected as a hang.
    this.libc.call.eventfd_write(this.start.wakeFd, 1n);
  }

  /** Asks the thread to close its sessions and exit. */
  stop(): void {
    if (this.#hasEnded) return;
    this.#stopTimer = systemClock().after(
      STOP_TIMEOUT_MS,
      () => this.#terminate("The router thread is not responding"),
    );
    this.send({ kind: "stop" });
  }

  #onMessage(event: ThreadEvent): void {
    switch (event.kind) {
      case "loaded":
        return this.#worker.postMessage(this.start);
      case "ready":
        return this.#ready.resolve(event.ports);
      case "stopped":
        return this.#terminate(event.why);
      default:
        return this.onEvent(event);
    }
  }

  #terminate(failure: string | null): void {
    this.#hasEnded = true;
    this.#stopTimer?.cancel();
    this.#worker.terminate();

    const why = failure ?? "The router has stopped";
    // This has no effect on a thread that has already started.
    this.#ready.reject(new Error(`Could not start the router: ${why}. Check read_write and read_only in [router]`));
    this.#ended.resolve(failure);
  }
}
