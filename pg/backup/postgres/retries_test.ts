// `withRetries()` wraps a backup repository, so that each call waits out an outage of up to 15 minutes.
// `assertWording()` compares a whole text with its snapshot.

import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import type { Clock, Timer } from "../../../base/mod.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import { ArchiveDamage, type ObjectStore, RepositoryUnavailable } from "../archive/mod.ts";
import { withRetries } from "./retries.ts";

const assertWording = wordingOf(import.meta.url);

const MINUTE_MS = 60_000;
const KEYS = ["a"];

/** A clock that starts at 0, and jumps ahead instead of waiting. */
function createInstantClock(): Clock {
  let nowMs = 0;
  return {
    nowMs: () => nowMs,
    after(delayMs, run): Timer {
      nowMs += delayMs;
      queueMicrotask(run);
      return { cancel: () => {} };
    },
  };
}

/** Lists, with retries, a backup repository that fails with `error` during the first `forMs`. */
function listDuringOutage(error: Error, { forMs }: { forMs: number }): Promise<string[]> {
  const clock = createInstantClock();
  const respond = <T>(value: T): Promise<T> => clock.nowMs() < forMs ? Promise.reject(error) : Promise.resolve(value);
  const store: ObjectStore = {
    create: () => respond("created"),
    read: () => respond(null),
    list: () => respond(KEYS),
    remove: () => respond(undefined),
  };
  return withRetries(store, { signal: new AbortController().signal, onProgress: () => {} }, clock).list("");
}

Deno.test("withRetries() outlasts a repository that is unavailable for ten minutes", async () => {
  const keys = await listDuringOutage(new RepositoryUnavailable("No answer"), { forMs: 10 * MINUTE_MS });

  assertEquals(keys, KEYS);
});

Deno.test("withRetries() gives up on a repository that stays unavailable", async (t) => {
  const outage = new RepositoryUnavailable("No answer");

  const error = await assertRejects(() => listDuringOutage(outage, { forMs: Infinity }), RepositoryUnavailable);

  assertStringIncludes(error.message, "unavailable for 15 minutes");
  await assertWording(t, error.message);
});

Deno.test("withRetries() retries no other error", async () => {
  // A single retry would succeed.
  const briefly = { forMs: 1 };

  await assertRejects(() => listDuringOutage(new ArchiveDamage("Damaged"), briefly), ArchiveDamage);
  await assertRejects(() => listDuringOutage(new Error("Wrong secret"), briefly), Error, "Wrong secret");
});
