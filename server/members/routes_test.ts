import { assert, assertEquals } from "@std/assert";
import type { Leadership } from "../../raft/mod.ts";
import { idleNode, runOn } from "../../tests/kits/server/node_kit.ts";
import { NO_CALL_DEADLINE } from "../platform/http/call_deadline.ts";
import { membershipRoutes } from "./routes.ts";

/** The handler subscribes to leadership changes within this many microtasks. */
const MAX_MICROTASKS = 100;

const BEFORE_TRANSFER: Leadership = { role: "follower", term: 3, leaderId: 1, removedAt: 0, configurationIndex: 1 };

Deno.test("POST /v1/transfer responds only after this node has learned of the new leader", async () => {
  const listeners = new Set<() => void>();
  let leadership = BEFORE_TRANSFER;
  const { members } = runOn(await idleNode(), {
    leadership: () => leadership,
    onChange: (listener) => {
      listeners.add(listener);
      return () => void listeners.delete(listener);
    },
    forceElection: () => {},
    takeSnapshot: () => {},
  });
  // The transfer succeeds at once, but this node still sees the old leader.
  members.change = () => Promise.resolve();
  const routes = membershipRoutes(members);
  const route = routes.find(({ path }) => path === "/v1/transfer");
  assert(route);

  const response = Promise.resolve(route.handle({
    request: new Request("http://node/v1/transfer", { method: "POST" }),
    params: {},
    query: new URLSearchParams(),
    body: '{"target":3}',
    from: "",
    requestId: "r",
    deadline: NO_CALL_DEADLINE,
    identity: { caller: "local operator", permission: "administer" },
  }));
  for (let microtasks = 0; microtasks < MAX_MICROTASKS && listeners.size === 0; microtasks++) {
    await Promise.resolve();
  }

  // First the election begins, with no leader. Then node 3 wins it.
  for (const change of [{ term: 4, leaderId: 0 }, { term: 4, leaderId: 3 }]) {
    leadership = { ...BEFORE_TRANSFER, ...change };
    for (const listener of listeners) listener();
  }

  const { status, text } = await response;
  assertEquals(status, 200);
  assertEquals(JSON.parse(text), { leader_id: 3, term: 4 });
  assertEquals(listeners.size, 0);
});
