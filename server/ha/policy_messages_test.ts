import { assertEquals, assertStringIncludes } from "@std/assert";
import { addConfig } from "../../pg/cluster/mod.ts";
import { type AgentReport, reportOf } from "../../pg/policy/mod.ts";
import { member, membersById, openState, report, testView } from "../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { troubleCodeOf, troubleTextOf } from "./policy_messages.ts";

const assertWording = wordingOf(import.meta.url);

const STATE = openState({ members: membersById(member(1, { name: "berlin" }), member(2, { name: "paris" })) });

Deno.test("a member's trouble names the members, and only a fault is blamed on a server that does not answer", async (t) => {
  const table: [Partial<AgentReport>, string][] = [
    [{ trouble: { kind: "unreached", member: 1 } }, "error"],
    [{ trouble: { kind: "error", text: "No answer" }, isUnanswered: true }, "postgresql_unresponsive"],
    [{ trouble: { kind: "catching_up", member: 1 }, isUnanswered: true }, "in_progress"],
    [{ trouble: { kind: "kept_stopped" } }, "stopped_by_operator"],
  ];
  const texts: Record<string, string | null> = {};
  for (const [patch, code] of table) {
    const sent = report(2, patch);
    assertEquals(troubleCodeOf(sent), code);
    texts[code] = troubleTextOf(STATE, sent);
  }
  await assertWording(t, texts);
});

Deno.test("a parameter's value is redacted in the message of an error, and nowhere else", async (t) => {
  const cluster = { synchronousMode: "quorum", maximumLagBytes: 0, failoverTimeoutMs: 5000, kvQuotaBytes: 0 } as const;
  const state = addConfig(STATE, {
    cluster,
    parameters: { "app.city": "berlin" },
    hba: [],
    author: "",
    comment: "",
    atMs: 0,
  });
  const texts = [
    testView(2, { failedSteps: 1, stepError: "invalid value: berlin" }),
    testView(2, { data: { kind: "empty" }, saved: { incarnation: null }, source: "unheard" }),
  ].map((view) => troubleTextOf({ ...state, rules: [] }, report(2, reportOf({ ...state, rules: [] }, view))));
  assertEquals(texts[0], "invalid value: …");
  assertStringIncludes(texts[1] ?? "", "berlin");
  await assertWording(t, texts[1]);
});
