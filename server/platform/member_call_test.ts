import { assertEquals, assertRejects } from "@std/assert";
import type { RaftStatus } from "../../raft/mod.ts";
import { callPeersBy, idleNode, runOn } from "../../tests/kits/server/node_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { Problem } from "./http/problem.ts";
import type { LocalNode } from "./local_node.ts";
import { MemberCall, PeriodicMemberCall } from "./member_call.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("a signal to a starting member is refused, and one to a silent member has an unknown outcome", async (t) => {
  const refusal = (code: string): Uint8Array =>
    new TextEncoder().encode(JSON.stringify({ ok: false, code, detail: "" }));
  for (
    const [call, code] of [
      [() => Promise.resolve(refusal("forbidden")), "conflict"],
      [() => Promise.resolve(refusal("of_a_later_version")), "outcome_unknown"],
      [() => Promise.reject(new Error("timeout")), "outcome_unknown"],
    ] as const
  ) {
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

Deno.test("a periodic question sends its own answer, and calls only a member that has sent nothing new", async () => {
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
      defineNote(_name: string, given: typeof receive): unknown {
        receive = given;
        return (...note: unknown[]) => sent.push(note);
      },
    },
  };
  const question = new PeriodicMemberCall(
    node as unknown as LocalNode,
    "vitals",
    () => Promise.resolve("own"),
    PERIOD_MS,
  );

  assertEquals([await question.ask(1), await question.ask(2)], ["own", "called"]);
  assertEquals(sent, [[others, "own"]]);

  receive("sent", 2);
  nowMs += PERIOD_MS;
  assertEquals([await question.ask(2), await question.ask(2)], ["sent", "called"]);

  receive("old", 2);
  nowMs += PERIOD_MS + 1;
  assertEquals(await question.ask(2), "called");
});
