// A node reports its "trouble": why its PostgreSQL is not simply running. The status shows that as a code and a text.
// Here, node 2 (paris) reports, and node 1 (berlin) is the primary.

import { assertEquals, assertStringIncludes } from "@std/assert";
import { addConfig } from "../../pg/cluster/mod.ts";
import { type AgentReport, reportOf } from "../../pg/policy/mod.ts";
import { member, membersById, openState, report, testView } from "../../tests/kits/pg/policy/policy_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { troubleCodeOf, troubleTextOf } from "./policy_messages.ts";

/** Compares the exact wording of a text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const STATE = openState({ members: membersById(member(1, { name: "berlin" }), member(2, { name: "paris" })) });

// `isUnanswered` means that PostgreSQL does not respond.
const CASES: { name: string; fields: Partial<AgentReport>; code: string; text: string }[] = [
  {
    name: "an unreachable primary is an error",
    fields: { trouble: { kind: "unreached", member: 1 } },
    code: "error",
    text: "Could not connect to PostgreSQL on berlin",
  },
  {
    name: "an error while PostgreSQL does not respond has its own code",
    fields: { trouble: { kind: "error", text: "No answer" }, isUnanswered: true },
    code: "postgresql_unresponsive",
    text: "No answer",
  },
  {
    name: "catching up is progress, even while PostgreSQL does not respond",
    fields: { trouble: { kind: "catching_up", member: 1 }, isUnanswered: true },
    code: "in_progress",
    text: "Fetching WAL from berlin",
  },
  {
    name: "a stop by an operator has its own code",
    fields: { trouble: { kind: "kept_stopped" } },
    code: "stopped_by_operator",
    text: "run pgraft ctl node start paris",
  },
];

for (const { name, fields, code, text } of CASES) {
  Deno.test(name, async (t) => {
    const agentReport = report(2, fields);

    assertEquals(troubleCodeOf(agentReport), code);
    assertStringIncludes(troubleTextOf(STATE, agentReport) ?? "", text);
    await assertWording(t, troubleTextOf(STATE, agentReport));
  });
}

/** The text for what node 2 observes, in a cluster with a parameter whose value "berlin" is also node 1's name. */
function troubleTextFor(observed: Parameters<typeof testView>[1]): string {
  const cluster = { synchronousMode: "quorum", maximumLagBytes: 0, failoverTimeoutMs: 5000, kvQuotaBytes: 0 } as const;
  const config = { cluster, parameters: { "app.city": "berlin" }, hba: [], author: "", comment: "", atMs: 0 };
  const state = { ...addConfig(STATE, config), rules: [] };
  const agentReport = report(2, reportOf(state, testView(2, observed)));
  return troubleTextOf(state, agentReport) ?? "";
}

// A parameter's value may be a secret, and PostgreSQL's errors may quote it.

Deno.test("a parameter's value is redacted from an error message", () => {
  const text = troubleTextFor({ failedSteps: 1, stepError: "invalid value: berlin" });

  assertEquals(text, "invalid value: …");
});

Deno.test("a parameter's value is not redacted from pgraft's own status texts", async (t) => {
  // Node 2 has no data yet, and has not heard from the node that it would clone.
  const text = troubleTextFor({ data: { kind: "empty" }, saved: { incarnation: null }, source: "unheard" });

  assertStringIncludes(text, "Waiting for berlin");
  await assertWording(t, text);
});
