/** The signals that stop a demo early. */
export interface DemoStopSignals {
  /** Requests a clean shutdown. Aborted by the first OS signal or an uncaught error. */
  readonly signal: AbortSignal;
  /** Requests an immediate stop. Aborted by an OS signal during the clean shutdown. */
  readonly hurry: AbortSignal;
  /** The first uncaught error, or null. */
  failure(): Error | null;
  /** Removes the listeners. */
  release(): void;
}

const SIGNALS = ["SIGINT", "SIGTERM", "SIGHUP"] as const;

/**
 * Listens for OS signals and uncaught errors. An uncaught error, for example from the driver's socket, would
 * otherwise end the process at once and leave nodes and databases running.
 *
 * @returns The signals. The caller must call `release()`.
 */
export function listenForDemoStop(): DemoStopSignals {
  const ending = new AbortController();
  const hurrying = new AbortController();
  let failure: Error | null = null;
  const end = (): void => {
    if (ending.signal.aborted) hurrying.abort();
    ending.abort();
  };
  const fail = (reason: unknown): void => {
    failure ??= reason instanceof Error ? reason : new Error(String(reason));
    ending.abort();
  };
  const onError = (event: ErrorEvent): void => {
    event.preventDefault();
    fail(event.error);
  };
  const onRejection = (event: PromiseRejectionEvent): void => {
    event.preventDefault();
    fail(event.reason);
  };
  for (const name of SIGNALS) Deno.addSignalListener(name, end);
  addEventListener("error", onError);
  addEventListener("unhandledrejection", onRejection);
  return {
    signal: ending.signal,
    hurry: hurrying.signal,
    failure: () => failure,
    release: () => {
      for (const name of SIGNALS) Deno.removeSignalListener(name, end);
      removeEventListener("error", onError);
      removeEventListener("unhandledrejection", onRejection);
    },
  };
}
