// A `Scope` owns background tasks and resources. Closing it aborts its signal, waits for the tasks, and then releases
// the resources. `spawn()` starts a task now, and `onAbort()` starts one when the signal aborts.

import { assert, assertEquals, assertRejects } from "@std/assert";
import { once } from "node:events";
import { setImmediate } from "node:timers/promises";
import { Mutex, Scope } from "./scope.ts";

/** Records the order in which callbacks have run. */
class Recorder {
  readonly events: string[] = [];

  /** Returns a callback that records `event` at once. */
  now(event: string): () => void {
    return () => {
      this.events.push(event);
    };
  }

  /** Returns a task that records `event` in the next turn of the event loop. */
  later(event: string): () => Promise<void> {
    return () => setImmediate().then(this.now(event));
  }
}

Deno.test("Scope releases its resources in reverse order when it is disposed of", async () => {
  const record = new Recorder();
  const scope = new Scope();
  scope.defer(record.now("first resource"));
  scope.defer(record.now("second resource"));

  await scope[Symbol.asyncDispose]();

  assertEquals(record.events, ["second resource", "first resource"]);
});

Deno.test("Scope.close() releases no resource until even a task that starts meanwhile has ended", async () => {
  const record = new Recorder();
  const scope = new Scope();
  scope.defer(record.now("released"));
  scope.spawn(async (signal) => {
    await once(signal, "abort");
    scope.spawn(record.later("late task ended"));
  });

  await scope.close();

  assertEquals(record.events, ["late task ended", "released"]);
});

Deno.test("Scope.close() finishes closing before it throws the error of a task", async () => {
  const record = new Recorder();
  const scope = new Scope();
  scope.defer(record.now("released"));
  scope.onAbort(() => Promise.reject(new Error("Broken")));
  scope.onAbort(record.later("other task ended"));

  await assertRejects(() => scope.close(), Error, "Broken");

  assertEquals(record.events, ["other task ended", "released"]);
});

Deno.test("Scope.close() waits for the tasks even if another call is already closing", async () => {
  const record = new Recorder();
  const scope = new Scope();
  scope.onAbort(record.later("task ended"));

  await Promise.race([scope.close(), scope.close()]);

  assertEquals(record.events, ["task ended"]);
});

Deno.test("Scope.onAbort() starts its task at once if the scope is already aborted", async () => {
  const record = new Recorder();
  const scope = new Scope();
  scope.abort();

  scope.onAbort(record.later("task ended"));
  await scope.close();

  assertEquals(record.events, ["task ended"]);
});

Deno.test("a scope that is another's resource is not aborted until it is released", async () => {
  const outer = new Scope();
  const inner = outer.use(new Scope());
  // Resources are released in reverse order, so this runs just before `inner` is.
  outer.defer(() => assert(!inner.signal.aborted));

  await outer.close();

  assert(inner.signal.aborted);
});

Deno.test("a scope is aborted together with its parent signal", () => {
  const parent = new Scope();
  const child = new Scope(parent.signal);

  parent.abort();

  assert(child.signal.aborted);
});

Deno.test("a scope starts aborted if its parent signal already is", () => {
  const child = new Scope(AbortSignal.abort());

  assert(child.signal.aborted);
});

Deno.test("Mutex runs one call at a time", async () => {
  const record = new Recorder();
  const mutex = new Mutex();

  await Promise.all([
    mutex.run(record.later("slow call")),
    mutex.run(() => Promise.resolve().then(record.now("fast call"))),
  ]);

  assertEquals(record.events, ["slow call", "fast call"]);
});

Deno.test("Mutex passes an error only to its own caller", async () => {
  const mutex = new Mutex();

  const failing = mutex.run(() => Promise.reject(new Error("Broken")));
  const next = mutex.run(() => Promise.resolve("result"));

  await assertRejects(() => failing, Error, "Broken");
  assertEquals(await next, "result");
});
