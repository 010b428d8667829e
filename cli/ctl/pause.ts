/**
 * Waits for a delay or until the signal is aborted.
 *
 * @param durationMs How long.
 * @param signal Ends it early.
 */
export function pauseCommand(
  durationMs: number,
  signal: AbortSignal,
): Promise<void> {
  return new Promise((resolve) => {
    const done = (): void => {
      clearTimeout(timer);
      signal.removeEventListener("abort", done);
      resolve();
    };
    const timer = setTimeout(done, durationMs);
    signal.addEventListener("abort", done);
    if (signal.aborted) done();
  });
}
