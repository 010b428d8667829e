// Tests the route that transfers the Raft leadership, on a node whose view of Raft the test controls.

import { assert, assertEquals } from "@std/assert";
import type { Leadership } from "../../raft/mod.ts";
import { idleNode, runOn } from "../../tests/kits/server/node_kit.ts";
import { NO_CALL_DEADLINE } from "../platform/http/call_deadline.ts";
import type { Route, RouteResponse } from "../platform/http/route.ts";
import { membershipRoutes } from "./routes.ts";

const BEFORE_TRANSFER: Leadership = { role: "follower", term: 3, leaderId: 1, removedAt: 0, configurationIndex: 1 };
const NO_LEADER = 0;
/** The handler subscribes to leadership changes within this many microtasks. */
const MAX_MICROTASKS = 100;

interface Follower {
  readonly routes: readonly Route[];
  /** How many listen for changes of the leadership. */
  listenerCount(): number;
  untilSubscribed(): Promise<void>;
  learn(change: Partial<Leadership>): void;
}

/** A follower for which a transfer succeeds at once, but which sees the old leader until `learn()` is called. */
async function createFollower(): Promise<Follower> {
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
  members.change = () => Promise.resolve();

  return {
    routes: membershipRoutes(members),
    listenerCount: () => listeners.size,
    async untilSubscribed(): Promise<void> {
      for (let n = 0; n < MAX_MICROTASKS && listeners.size === 0; n++) await Promise.resolve();
    },
    learn(change: Partial<Leadership>): void {
      leadership = { ...leadership, ...change };
      for (const listener of listeners) listener();
    },
  };
}

async function postTransfer(routes: readonly Route[], body: { target: number }): Promise<RouteResponse> {
  const route = routes.find(({ path }) => path === "/v1/transfer");
  assert(route);
  return await route.handle({
    request: new Request("http://node/v1/transfer", { method: "POST" }),
    params: {},
    query: new URLSearchParams(),
    body: JSON.stringify(body),
    from: "",
    requestId: "r",
    deadline: NO_CALL_DEADLINE,
    identity: { caller: "local operator", permission: "administer" },
  });
}

Deno.test("POST /v1/transfer responds only after this node has learned of the new leader", async () => {
  const follower = await createFollower();
  const response = postTransfer(follower.routes, { target: 3 });
  await follower.untilSubscribed();

  // The election begins, and node 3 wins it. A response before the second step would name node 1, or no leader.
  follower.learn({ term: 4, leaderId: NO_LEADER });
  follower.learn({ term: 4, leaderId: 3 });

  const { status, text } = await response;
  assertEquals(status, 200);
  assertEquals(JSON.parse(text), { leader_id: 3, term: 4 });
  assertEquals(follower.listenerCount(), 0, "the handler must unsubscribe");
});
