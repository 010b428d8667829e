// A session with an advisory lock cannot be moved to another server. To spare a query for each session, the router
// first runs one search of the server for all backends with such locks. It then asks only the sessions that may hold
// one.
import { assertEquals } from "@std/assert";
import { EMPTY_DATABASE } from "../../../../tests/kits/server/router/router_kit.ts";
import type { Search } from "../state/search_cache.ts";
import type { Session } from "../state/session.ts";
import { mayHoldAdvisoryLock } from "./inspecting.ts";

const LOCK_HOLDER = { pid: 7 };
const OTHER_BACKEND = { pid: 8 };
/** A search of node 1, which has found one backend with an advisory lock. */
const SEARCH: Search = {
  key: "",
  member: 1,
  startedMs: 1000,
  result: { kind: "done", facts: { ...EMPTY_DATABASE, advisoryLockPids: [LOCK_HOLDER.pid] } },
};

/** A stub of a session. By default it is on the searched node, without a lock, and idle since before the search. */
function createSession(change: object = {}): Session {
  const defaults = { protocol: { backend: OTHER_BACKEND }, target: { member: SEARCH.member } };
  return { ...defaults, lastTrafficMs: SEARCH.startedMs - 1, ...change } as Session;
}

Deno.test("mayHoldAdvisoryLock() is false for an idle session whose backend the search has not listed", () => {
  assertEquals(mayHoldAdvisoryLock(createSession(), SEARCH), false);
});

Deno.test("mayHoldAdvisoryLock() is true if the search has listed the session's backend", () => {
  const session = createSession({ protocol: { backend: LOCK_HOLDER } });

  assertEquals(mayHoldAdvisoryLock(session, SEARCH), true);
});

Deno.test("mayHoldAdvisoryLock() is true if the search has listed the backend that the session moved to", () => {
  const session = createSession({ protocol: { backend: OTHER_BACKEND, movedKey: LOCK_HOLDER } });

  assertEquals(mayHoldAdvisoryLock(session, SEARCH), true);
});

Deno.test("mayHoldAdvisoryLock() is true if the backend's process ID is unknown", () => {
  const session = createSession({ protocol: { backend: {} } });

  assertEquals(mayHoldAdvisoryLock(session, SEARCH), true);
});

Deno.test("mayHoldAdvisoryLock() is true if the session had traffic when the search began", () => {
  const session = createSession({ lastTrafficMs: SEARCH.startedMs });

  assertEquals(mayHoldAdvisoryLock(session, SEARCH), true);
});

Deno.test("mayHoldAdvisoryLock() is true if the session is on another server", () => {
  const session = createSession({ target: { member: 2 } });

  assertEquals(mayHoldAdvisoryLock(session, SEARCH), true);
});
