import { assertEquals } from "@std/assert";
import { EMPTY_DATABASE } from "../../../../tests/kits/server/router/router_kit.ts";
import type { Search } from "../state/search_cache.ts";
import type { Session } from "../state/session.ts";
import { mayHoldAdvisoryLock } from "./inspecting.ts";

const HOLDER = { pid: 7 };
const OTHER = { pid: 8 };
/** A search of node 1 for state that prevents a move. It found one backend with an advisory lock. */
const SEARCH: Search = {
  key: "",
  member: 1,
  startedMs: 1000,
  result: { kind: "done", facts: { ...EMPTY_DATABASE, advisoryLockPids: [HOLDER.pid] } },
};

for (
  const [name, change, expected] of [
    ["the search found none and it has been idle since", {}, false],
    ["the search found one in its backend", { protocol: { backend: HOLDER } }, true],
    ["the search found one in the backend that it moved to", { protocol: { backend: OTHER, movedKey: HOLDER } }, true],
    ["its backend is unknown", { protocol: { backend: {} } }, true],
    ["it had traffic when the search began", { lastTrafficMs: 1000 }, true],
    ["another server was searched", { target: { member: 2 } }, true],
  ] as const
) {
  Deno.test(`a session is ${expected ? "checked" : "not checked"} for advisory locks if ${name}`, () => {
    const session = { protocol: { backend: OTHER }, target: { member: 1 }, lastTrafficMs: 999, ...change };
    assertEquals(mayHoldAdvisoryLock(session as Session, SEARCH), expected);
  });
}
