/**
 * Turns OS signals and uncaught errors into an orderly shutdown of a temporary cluster.
 *
 * @module
 */
import { messageOf } from "../../base/mod.ts";
import { formatLines } from "../framework/text.ts";

const STOP_SIGNALS = ["SIGINT", "SIGTERM", "SIGHUP"] as const;

/**
 * Listens for OS signals and uncaught errors. An uncaught error, for example from the driver's socket, would otherwise
 * end the process at once and leave nodes and databases running.
 */
export class StopListener implements Disposable {
  /** The first uncaught error. */
  failure: Error | null = null;
  readonly #shutdown = new AbortController();
  readonly #forcedStop = new AbortController();
  readonly #listeners = new DisposableStack();
  /** Requests a clean shutdown. Aborted by the first OS signal or an uncaught error. */
  readonly signal = this.#shutdown.signal;
  /** Requests an immediate stop. Aborted by an OS signal during the clean shutdown. */
  readonly forceSignal = this.#forcedStop.signal;

  constructor() {
    const onSignal = (): void => {
      if (this.signal.aborted) this.#forcedStop.abort();
      else this.#shutdown.abort();
    };
    const onUncaughtError = (event: ErrorEvent | PromiseRejectionEvent): void => {
      event.preventDefault();
      const reason = "reason" in event ? event.reason : event.error;
      this.failure ??= reason instanceof Error ? reason : new Error(String(reason));
      this.#shutdown.abort();
    };

    for (const name of STOP_SIGNALS) {
      Deno.addSignalListener(name, onSignal);
      this.#listeners.defer(() => Deno.removeSignalListener(name, onSignal));
    }
    for (const name of ["error", "unhandledrejection"] as const) {
      addEventListener(name, onUncaughtError);
      this.#listeners.defer(() => removeEventListener(name, onUncaughtError));
    }
  }

  /** Whether the user has stopped the run. */
  get isInterrupted(): boolean {
    return this.signal.aborted && this.failure === null;
  }

  /** Formats an error for the user. An uncaught one includes its stack trace, which is the only clue. */
  explain(error: unknown): string {
    return formatLines(`pgraft: ${this.failure?.stack ?? messageOf(error)}`);
  }

  [Symbol.dispose](): void {
    this.#listeners.dispose();
  }
}
