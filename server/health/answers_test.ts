import { assertEquals, assertRejects } from "@std/assert";
import type { Node } from "../node.ts";
import { Problem } from "../platform/http/problem.ts";
import { createAskMember } from "./answers.ts";
import type { MemberAnswers } from "./questions.ts";

Deno.test("a signal to a starting member is refused, and one to a silent member has an unknown outcome", async () => {
  const refusal = (code: string): Uint8Array =>
    new TextEncoder().encode(
      JSON.stringify({ ok: false, code, detail: "" }),
    );
  for (
    const [call, code, text] of [
      [
        () => Promise.resolve(refusal("forbidden")),
        "conflict",
        "may be starting",
      ],
      [
        () => Promise.reject(new Error("timeout")),
        "outcome_unknown",
        "Node 2 does not answer at b:7",
      ],
    ] as const
  ) {
    const node = {
      stage: "running",
      config: { node: { id: 1 } },
      raft: { status: () => ({ members: [{ id: 2, address: "b:7" }] }) },
      relay: { http: () => ({ call }) },
    } as unknown as Node;
    const ask = createAskMember(node, {} as MemberAnswers);
    const problem = await assertRejects(
      () => ask(2, "cancel", { pid: 7, start: "1" }),
      Problem,
      text,
    );
    assertEquals(problem.code, code);
  }
});
