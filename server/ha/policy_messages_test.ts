import { assertEquals, assertStringIncludes } from "@std/assert";
import { addConfig } from "../../pg/cluster/mod.ts";
import { type AgentReport, reportOf } from "../../pg/policy/mod.ts";
import { member, membersById, openState, report, testView } from "../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { troubleCodeOf, troubleTextOf } from "./policy_messages.ts";

const assertWording = wordingOf(import.meta.url);

const STATE = openState({ members: membersById(member(1, { name: "berlin" }), member(2, { name: "paris" })) });

Deno.test("a report's error code is postgresql_unresponsive only for an error, and its text names members", async (t) => {
  const cases: [patch: Partial<AgentReport>, code: string][] = [
    [{ trouble: { kind: "unreached", member: 1 } }, "error"],
    [{ trouble: { kind: "error", text: "No answer" }, isUnanswered: true }, "postgresql_unresponsive"],
    [{ trouble: { kind: "catching_up", member: 1 }, isUnanswered: true }, "in_progress"],
    [{ trouble: { kind: "kept_stopped" } }, "stopped_by_operator"],
  ];

  const texts: Record<string, string | null> = {};
  for (const [patch, code] of cases) {
    const agentReport = report(2, patch);
    assertEquals(troubleCodeOf(agentReport), code);
    texts[code] = troubleTextOf(STATE, agentReport);
  }
  await assertWording(t, texts);
});

Deno.test("a parameter's value is redacted from an error message, but not from other status texts", async (t) => {
  const cluster = { synchronousMode: "quorum", maximumLagBytes: 0, failoverTimeoutMs: 5000, kvQuotaBytes: 0 } as const;
  // The value is also the name of node 1.
  const state = addConfig(STATE, {
    cluster,
    parameters: { "app.city": "berlin" },
    hba: [],
    author: "",
    comment: "",
    atMs: 0,
  });

  const [errorText, statusText] = [
    testView(2, { failedSteps: 1, stepError: "invalid value: berlin" }),
    testView(2, { data: { kind: "empty" }, saved: { incarnation: null }, source: "unheard" }),
  ].map((view) => troubleTextOf({ ...state, rules: [] }, report(2, reportOf({ ...state, rules: [] }, view))));

  assertEquals(errorText, "invalid value: …");
  assertStringIncludes(statusText ?? "", "berlin");
  await assertWording(t, statusText);
});
