// A MemberCall runs a procedure on any member of the cluster, and turns a failure into a `Problem` (an API error).
// A PeriodicMemberCall saves connections: each member broadcasts its own result, and is called only if it has not.
// The tests run on node 1, whose only peer is node 2.
import { assertEquals, assertRejects, assertStringIncludes } from "@std/assert";
import { encodeJson } from "../../base/mod.ts";
import type { MemberStatus } from "../../raft/mod.ts";
import { manualClock } from "../../tests/kits/raft/http/clock_kit.ts";
import { callPeersBy, idleNode, runOn } from "../../tests/kits/server/node_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { Problem } from "./http/problem.ts";
import type { LocalNode } from "./local_node.ts";
import { MemberCall, PeriodicMemberCall } from "./member_call.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** How long a broadcast result stays usable. */
const MAX_AGE_MS = 5000;
const OWN_ID = 1;
const PEER: MemberStatus = {
  id: 2,
  incarnation: 1,
  address: "b:7",
  role: "voter",
  matchIndex: null,
  lastContactMs: null,
  active: null,
  gone: false,
};

/** Creates a node without a network. `respond` supplies the peer's response to every call. */
async function createNode(respond: () => Promise<object>): Promise<LocalNode> {
  const { node } = runOn(await idleNode(), {});
  node.otherMembers = () => [PEER];
  callPeersBy(node, async () => encodeJson(await respond()));
  return node;
}

/** Creates a call that changes state, so that it matters whether a failed one has run. */
async function createChange(respond: () => Promise<object>): Promise<MemberCall<null, null>> {
  return new MemberCall(await createNode(respond), "signal", (_input: null) => null, { isChange: true });
}

Deno.test("MemberCall reports a conflict if the peer forbids a change, as it does while starting", async (t) => {
  const change = await createChange(() => Promise.resolve({ ok: false, code: "forbidden", detail: "" }));

  const problem = await assertRejects(() => change.ask(PEER.id, null), Problem);

  assertEquals(problem.code, "conflict");
  assertStringIncludes(problem.message, "may still be starting");
  await assertWording(t, problem.message);
});

Deno.test("MemberCall reports an unknown outcome if a change fails with an unknown error code", async (t) => {
  const change = await createChange(() => Promise.resolve({ ok: false, code: "of_a_later_version", detail: "" }));

  const problem = await assertRejects(() => change.ask(PEER.id, null), Problem);

  assertEquals(problem.code, "outcome_unknown");
  assertStringIncludes(problem.message, "node2");
  await assertWording(t, problem.message);
});

Deno.test("MemberCall reports an unknown outcome if a change gets no response", async (t) => {
  const change = await createChange(() => Promise.reject(new Error("timeout")));

  const problem = await assertRejects(() => change.ask(PEER.id, null), Problem);

  assertEquals(problem.code, "outcome_unknown");
  assertStringIncludes(problem.message, "node2 is unreachable at b:7");
  await assertWording(t, problem.message);
});

interface PeriodicFixture {
  readonly call: PeriodicMemberCall<string>;
  readonly sentBroadcasts: readonly { to: readonly unknown[]; result: unknown }[];
  /** Delivers a broadcast from the peer. */
  receiveBroadcast(result: string): void;
  advanceClock(ms: number): void;
}

/** Creates a periodic call that returns "own result" on this node, and "called result" on the peer. */
async function createPeriodicCall(): Promise<PeriodicFixture> {
  const node = await createNode(() => Promise.resolve({ ok: true, value: "called result" }));
  const clock = manualClock();
  Object.assign(node, { clock });

  // Broadcasts travel as "notes", the one-way messages between nodes. This intercepts both directions.
  const sentBroadcasts: { to: readonly unknown[]; result: unknown }[] = [];
  let receiveBroadcast = (_result: string): void => {};
  node.peers.defineNote = <T>(_name: string, receive: (result: T, from: number) => void) => {
    receiveBroadcast = (result) => receive(result as T, PEER.id);
    return (to: readonly unknown[], result: T) => sentBroadcasts.push({ to, result });
  };

  const call = new PeriodicMemberCall(node, "vitals", () => Promise.resolve("own result"), MAX_AGE_MS);
  return { call, sentBroadcasts, receiveBroadcast, advanceClock: clock.pass };
}

Deno.test("PeriodicMemberCall computes this node's result locally", async () => {
  const { call } = await createPeriodicCall();

  const result = await call.ask(OWN_ID);

  assertEquals(result, "own result");
});

Deno.test("PeriodicMemberCall broadcasts only this node's result", async () => {
  const { call, sentBroadcasts } = await createPeriodicCall();

  await call.ask(OWN_ID);
  await call.ask(PEER.id);

  assertEquals(sentBroadcasts, [{ to: [PEER], result: "own result" }]);
});

Deno.test("PeriodicMemberCall calls a peer that has broadcast nothing", async () => {
  const { call } = await createPeriodicCall();

  const result = await call.ask(PEER.id);

  assertEquals(result, "called result");
});

Deno.test("PeriodicMemberCall uses a broadcast up to the maximum age", async () => {
  const { call, receiveBroadcast, advanceClock } = await createPeriodicCall();
  receiveBroadcast("broadcast result");
  advanceClock(MAX_AGE_MS);

  const result = await call.ask(PEER.id);

  assertEquals(result, "broadcast result");
});

Deno.test("PeriodicMemberCall uses a broadcast only once", async () => {
  const { call, receiveBroadcast } = await createPeriodicCall();
  receiveBroadcast("broadcast result");
  await call.ask(PEER.id);

  const second = await call.ask(PEER.id);

  assertEquals(second, "called result");
});

Deno.test("PeriodicMemberCall ignores a broadcast beyond the maximum age", async () => {
  const { call, receiveBroadcast, advanceClock } = await createPeriodicCall();
  receiveBroadcast("broadcast result");
  advanceClock(MAX_AGE_MS + 1);

  const result = await call.ask(PEER.id);

  assertEquals(result, "called result");
});
