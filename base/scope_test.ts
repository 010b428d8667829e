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

Deno.test("a task that fails keeps neither the others from ending nor the resources from their release", async () => {
  const events: string[] = [];
  const scope = new Scope();
  scope.defer(() => void events.push("released"));
  scope.onAbort(() => Promise.reject(new Error("Broken")));
  scope.onAbort(() => setImmediate().then(() => events.push("ended")));
  await assertRejects(() => scope.close(), Error, "Broken");
  assertEquals(events, ["ended", "released"]);
});

Deno.test("a scope that is a resource runs until its turn, and one with a parent is aborted at once", async () => {
  await using outer = new Scope();
  const [staged, child] = [outer.use(new Scope()), outer.use(new Scope(outer.signal))];
  let aborted: boolean[] = [];
  outer.defer(() => void (aborted = [staged.signal.aborted, child.signal.aborted]));
  await outer.close();
  assertEquals(aborted, [false, true]);
  assert(staged.signal.aborted && new Scope(outer.signal).signal.aborted);
});

Deno.test("onAbort() runs at once if the abort is over, and every close() waits for it", async () => {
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
