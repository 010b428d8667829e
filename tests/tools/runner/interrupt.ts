/** The shell's exit code for SIGINT. */
export const EXIT_INTERRUPTED = 130;

/** Returns a signal that aborts on SIGINT, SIGTERM or SIGHUP, so that the caller can clean up. */
export function interruptSignal(): AbortSignal {
  const interrupt = new AbortController();
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    Deno.addSignalListener(signal, () => interrupt.abort());
  }
  return interrupt.signal;
}
