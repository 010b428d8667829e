import { assert, assertEquals } from "@std/assert";
import { StopListener } from "./stop_listener.ts";

async function withListener(run: (listener: StopListener) => Promise<void>): Promise<void> {
  using listener = new StopListener();
  await run(listener);
}

const WAIT_MS = 10_000;

/** With a deadline, which also keeps the event loop alive: listening for signals does not. */
async function whenAborted(signal: AbortSignal): Promise<void> {
  const { promise, resolve, reject } = Promise.withResolvers<void>();
  const timer = setTimeout(() => reject(new Error("Never aborted")), WAIT_MS);
  if (signal.aborted) resolve();
  signal.addEventListener("abort", () => resolve(), { once: true });
  await promise.finally(() => clearTimeout(timer));
}

Deno.test("StopListener requests a graceful stop on the first signal, and a forced one on the second", () =>
  withListener(async (listener) => {
    const { signal, forceSignal } = listener;

    Deno.kill(Deno.pid, "SIGHUP");
    await whenAborted(signal);
    assert(!forceSignal.aborted);

    Deno.kill(Deno.pid, "SIGHUP");
    await whenAborted(forceSignal);
    assertEquals(listener.failure, null);
  }));

Deno.test("StopListener requests a graceful stop on an uncaught error, and keeps the first error", () =>
  withListener(async (listener) => {
    const { signal, forceSignal } = listener;

    setTimeout(() => {
      throw new Error("thrown by a timer");
    }, 0);
    await whenAborted(signal);
    Promise.reject(new Error("of no interest any more"));
    await new Promise((resolve) => setTimeout(resolve, 0));

    assertEquals(listener.failure?.message, "thrown by a timer");
    assert(!forceSignal.aborted);
  }));

Deno.test("StopListener requests a graceful stop on an unhandled rejection", () =>
  withListener(async (listener) => {
    const { signal } = listener;

    Promise.reject(new Error("rejected"));
    await whenAborted(signal);

    assertEquals(listener.failure?.message, "rejected");
  }));
