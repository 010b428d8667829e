/**
 * Translates the signals of a node's process into requests to stop, suspend or reload it.
 *
 * To suspend is to stop the node but keep its process alive, while a local command such as `pgraft recover` works on
 * its directory.
 *
 * @module
 */
import { STOP_SIGNALS, type StopRequest } from "./platform/os/node_lock.ts";

/** The exit code after a second stop signal: 128 + SIGINT, as shells report it. */
const EXIT_INTERRUPTED = 130;

/** Handles signals until it is disposed of. A second stop signal exits the process at once. */
export class ProcessSignals implements Disposable {
  readonly #listeners = new DisposableStack();
  readonly #exit = new AbortController();
  #request = Promise.withResolvers<StopRequest>();

  constructor(onHangUp: () => void) {
    this.#listen("SIGINT", () => this.#requestExit("stop"));
    this.#listen(STOP_SIGNALS.stop, () => this.#requestExit("stop"));
    this.#listen(STOP_SIGNALS.stop_postgres, () => this.#requestExit("stop_postgres"));
    this.#listen(STOP_SIGNALS.suspend, () => this.#request.resolve("suspend"));
    this.#listen("SIGHUP", onHangUp);
  }

  /** Aborted by a stop signal, even by one that arrives while the node is suspended. */
  get exiting(): AbortSignal {
    return this.#exit.signal;
  }

  /** Resolves with the first request to stop or suspend the node. */
  get request(): Promise<StopRequest> {
    return this.#request.promise;
  }

  /**
   * Forgets a suspension that has been handled, so that `request` waits for the next signal. Check `exiting` first: a
   * stop signal that arrived since the suspension is not delivered again.
   */
  clearRequest(): void {
    this.#request = Promise.withResolvers();
  }

  [Symbol.dispose](): void {
    this.#listeners.dispose();
  }

  #requestExit(request: StopRequest): void {
    if (this.exiting.aborted) Deno.exit(EXIT_INTERRUPTED);
    this.#exit.abort();
    this.#request.resolve(request);
  }

  #listen(signal: Deno.Signal, listener: () => void): void {
    Deno.addSignalListener(signal, listener);
    this.#listeners.defer(() => Deno.removeSignalListener(signal, listener));
  }
}
