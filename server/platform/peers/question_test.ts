import { assertEquals, assertRejects } from "@std/assert";
import type { RaftStatus } from "../../../raft/mod.ts";
import { callPeersBy, idleNode, runOn } from "../../../tests/kits/server/node_kit.ts";
import { Problem } from "../http/problem.ts";
import { Question } from "./question.ts";

Deno.test("a signal to a starting member is refused, and one to a silent member has an unknown outcome", async () => {
  const refusal = (code: string): Uint8Array =>
    new TextEncoder().encode(JSON.stringify({ ok: false, code, detail: "" }));
  for (
    const [call, code, text] of [
      [() => Promise.resolve(refusal("forbidden")), "conflict", "may be starting"],
      [() => Promise.reject(new Error("timeout")), "outcome_unknown", "Node 2 does not answer at b:7"],
    ] as const
  ) {
    const status = { members: [{ id: 2, address: "b:7" }] } as unknown as RaftStatus;
    const { node } = runOn(await idleNode(), { status: () => status });
    callPeersBy(node, call);
    const signal = new Question(node, "signal", (_input: null) => null, { isChange: true });
    const problem = await assertRejects(() => signal.ask(2, null), Problem, text);
    assertEquals(problem.code, code);
  }
});
