import { assertEquals, assertRejects } from "@std/assert";
import type { Clock, Timer } from "../../../base/mod.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { ArchiveDamage, type ObjectStore, RepositoryUnavailable } from "../archive/mod.ts";
import { withRetries } from "./retries.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("withRetries() retries an unavailable repository for a limited time, and no other error", async (t) => {
  let nowMs = 0;
  const clock: Clock = {
    nowMs: () => nowMs,
    after(delayMs, run): Timer {
      nowMs += delayMs;
      queueMicrotask(run);
      return { cancel: () => {} };
    },
  };

  // Lists a repository that fails with `error` for the first `forMs` of fake time.
  const list = (error: Error, forMs: number): Promise<string[]> => {
    nowMs = 0;
    const call = <T>(value: T): Promise<T> => nowMs < forMs ? Promise.reject(error) : Promise.resolve(value);
    const store: ObjectStore = {
      create: () => call("created"),
      read: () => call(null),
      list: () => call(["a"]),
      remove: () => call(undefined),
    };
    return withRetries(store, { signal: new AbortController().signal, onProgress: () => {} }, clock).list("");
  };

  assertEquals(await list(new RepositoryUnavailable("No answer"), 600_000), ["a"]);
  await assertWording(
    t,
    (await assertRejects(() => list(new RepositoryUnavailable("No answer"), Infinity), RepositoryUnavailable)).message,
  );
  await assertRejects(() => list(new ArchiveDamage("Damaged"), 1), ArchiveDamage);
  await assertRejects(() => list(new Error("Wrong secret"), 1), Error, "Wrong secret");
});
