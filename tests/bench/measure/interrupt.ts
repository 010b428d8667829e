/**
 * Runs a benchmark so that it still cleans up after SIGINT or SIGTERM.
 *
 * @param run The benchmark. It must race long operations against `interrupted`, which rejects on a signal.
 */
export async function runBenchmark(run: (interrupted: Promise<never>) => Promise<void>): Promise<void> {
  const interrupt = Promise.withResolvers<never>();
  const onSignal = (): void => interrupt.reject(new Interrupted());
  const signals = ["SIGINT", "SIGTERM"] as const;
  for (const signal of signals) Deno.addSignalListener(signal, onSignal);
  try {
    await run(interrupt.promise);
  } catch (error) {
    if (!(error instanceof Interrupted)) throw error;
    Deno.exitCode = 130;
  } finally {
    for (const signal of signals) Deno.removeSignalListener(signal, onSignal);
  }
}

class Interrupted extends Error {}
