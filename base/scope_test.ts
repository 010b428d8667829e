import { assert, assertEquals, assertRejects } from "@std/assert";
import { once } from "node:events";
import { setImmediate } from "node:timers/promises";
import { Mutex, Scope } from "./scope.ts";

Deno.test("a scope aborts its tasks, waits for them, and then releases its resources in reverse order", async () => {
  const events: string[] = [];
  {
    await using scope = new Scope();
    scope.defer(() => void events.push("lock released"));
    scope.defer(() => void events.push("log closed"));
    scope.spawn(async (signal) => {
      await once(signal, "abort");
      scope.spawn(async () => {
        await setImmediate();
        events.push("last write");
      });
    });
  }

  assertEquals(events, ["last write", "log closed", "lock released"]);
});

Deno.test("a scope still awaits its other tasks and releases its resources when one task fails", async () => {
  const events: string[] = [];
  const scope = new Scope();

  scope.defer(() => void events.push("released"));
  scope.onAbort(() => Promise.reject(new Error("Broken")));
  scope.onAbort(() => setImmediate().then(() => events.push("ended")));

  await assertRejects(() => scope.close(), Error, "Broken");
  assertEquals(events, ["ended", "released"]);
});

Deno.test("a nested scope is aborted when it is released, or immediately if it has the parent's signal", async () => {
  await using outer = new Scope();
  const [independent, child] = [outer.use(new Scope()), outer.use(new Scope(outer.signal))];
  let aborted: boolean[] = [];

  // Resources are released in reverse order, so this runs before either nested scope is closed.
  outer.defer(() => void (aborted = [independent.signal.aborted, child.signal.aborted]));
  await outer.close();

  assertEquals(aborted, [false, true]);
  assert(independent.signal.aborted && new Scope(outer.signal).signal.aborted);
});

Deno.test("onAbort() runs immediately on an aborted scope, and every close() waits for it", async () => {
  const scope = new Scope();
  let isDone = false;

  scope.abort();
  scope.onAbort(() => setImmediate().then(() => isDone = true));
  await Promise.race([scope.close(), scope.close()]);

  assert(isDone);
});

Deno.test("a mutex runs one call at a time, and an error reaches only its own caller", async () => {
  const mutex = new Mutex();
  let isOver = false;
  const first = mutex.run(async () => {
    await setImmediate();
    isOver = true;
    throw new Error("Broken");
  });

  assert(await mutex.run(() => Promise.resolve(isOver)));
  await assertRejects(() => first, Error, "Broken");
});
