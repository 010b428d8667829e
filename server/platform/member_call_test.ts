import { assertEquals, assertRejects } from "@std/assert";
import type { RaftStatus } from "../../raft/mod.ts";
import { callPeersBy, idleNode, runOn } from "../../tests/kits/server/node_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { Problem } from "./http/problem.ts";
import type { LocalNode } from "./local_node.ts";
import { MemberCall, PeriodicMemberCall } from "./member_call.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("a MemberCall that changes state is a conflict if the member forbids it, and otherwise has an unknown outcome", async (t) => {
  const refusal = (code: string): Uint8Array =>
    new TextEncoder().encode(JSON.stringify({ ok: false, code, detail: "" }));
  const cases = [
    // A member that is still starting responds like this.
    { call: () => Promise.resolve(refusal("forbidden")), code: "conflict" },
    { call: () => Promise.resolve(refusal("of_a_later_version")), code: "outcome_unknown" },
    { call: () => Promise.reject(new Error("timeout")), code: "outcome_unknown" },
  ];

  for (const { call, code } of cases) {
    const status = { members: [{ id: 2, address: "b:7" }] } as unknown as RaftStatus;
    const { node } = runOn(await idleNode(), { status: () => status });
    callPeersBy(node, call);
    const signal = new MemberCall(node, "signal", (_input: null) => null, { isChange: true });

    const problem = await assertRejects(() => signal.ask(2, null), Problem);

    assertEquals(problem.code, code);
    await assertWording(t, problem.message);
  }
});

const PERIOD_MS = 5000;

Deno.test("a PeriodicMemberCall pushes its own result, and calls only a member that has pushed nothing recent", async () => {
  let nowMs = 0;
  let receive = (_answer: string, _from: number): void => {};
  const sent: unknown[] = [];
  const others = [{ id: 2 }];
  const node = {
    id: 1,
    clock: { nowMs: () => nowMs, after: () => ({ cancel(): void {} }) },
    otherMembers: () => others,
    peers: {
      define: () => () => Promise.resolve("called"),
      defineNote(_name: string, handler: typeof receive): unknown {
        receive = handler;
        return (...note: unknown[]) => sent.push(note);
      },
    },
  };
  const periodicCall = new PeriodicMemberCall(
    node as unknown as LocalNode,
    "vitals",
    () => Promise.resolve("own"),
    PERIOD_MS,
  );

  assertEquals([await periodicCall.ask(1), await periodicCall.ask(2)], ["own", "called"]);
  assertEquals(sent, [[others, "own"]]);

  // A pushed result is used once.
  receive("sent", 2);
  nowMs += PERIOD_MS;
  assertEquals([await periodicCall.ask(2), await periodicCall.ask(2)], ["sent", "called"]);

  // One that is older than the period is not used.
  receive("old", 2);
  nowMs += PERIOD_MS + 1;
  assertEquals(await periodicCall.ask(2), "called");
});
