import { assert, assertEquals } from "@std/assert";
import { StopListener } from "./stop_listener.ts";

async function withEnding(run: (ending: StopListener) => Promise<void>): Promise<void> {
  using ending = new StopListener();
  await run(ending);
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

Deno.test("StopListener stops gracefully with the first signal, and at once with the second", () =>
  withEnding(async (ending) => {
    const { signal, forceSignal } = ending;
    Deno.kill(Deno.pid, "SIGHUP");
    await whenAborted(signal);
    assert(!forceSignal.aborted);
    Deno.kill(Deno.pid, "SIGHUP");
    await whenAborted(forceSignal);
    assertEquals(ending.failure, null);
  }));

Deno.test("StopListener stops gracefully with an error that is not caught, and keeps the first", () =>
  withEnding(async (ending) => {
    const { signal, forceSignal } = ending;
    setTimeout(() => {
      throw new Error("thrown by a timer");
    }, 0);
    await whenAborted(signal);
    Promise.reject(new Error("of no interest any more"));
    await new Promise((resolve) => setTimeout(resolve, 0));
    assertEquals(ending.failure?.message, "thrown by a timer");
    assert(!forceSignal.aborted);
  }));

Deno.test("StopListener stops gracefully with a rejection that is not caught", () =>
  withEnding(async (ending) => {
    const { signal } = ending;
    Promise.reject(new Error("rejected"));
    await whenAborted(signal);
    assertEquals(ending.failure?.message, "rejected");
  }));
