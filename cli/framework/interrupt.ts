/**
 * Turns Ctrl-C and other OS signals into an `AbortSignal`, so that a command can clean up before it exits.
 *
 * @module
 */
import { CommandFailure, EXIT } from "./failure.ts";
import type { Io } from "./io.ts";

/** The signals that a lost terminal or SSH session causes. Long operations handle them in order to clean up. */
export const TERMINAL_SIGNALS: readonly Deno.Signal[] = ["SIGHUP", "SIGTERM"];

/** Returns a signal that aborts at Ctrl-C and at the signals in `also`, until it is disposed of. */
export function listenForInterrupt(io: Io, also?: readonly Deno.Signal[], reason?: Error): AbortSignal & Disposable {
  const interrupt = new AbortController();
  const stopListening = io.onInterrupt(() => interrupt.abort(reason), also);
  return Object.assign(interrupt.signal, { [Symbol.dispose]: stopListening });
}

/** Rejects when `signal` aborts. Race it against an operation that cannot be cancelled, such as a terminal read. */
export function untilInterrupted(signal: AbortSignal): Promise<never> {
  return new Promise((_resolve, reject) => {
    const fail = (): void => reject(new CommandFailure("Interrupted", EXIT.interrupted));
    if (signal.aborted) fail();
    else signal.addEventListener("abort", fail, { once: true });
  });
}
