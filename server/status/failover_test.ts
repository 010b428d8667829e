// Tests the explanation of why each member can or cannot become the primary.
//
// `alive(report)` is a node whose agent reports, and `unheard(kind, ms)` one whose process has exited ("gone") or has
// been unreachable ("silent") for that long. `failover_timeout` is 5 s. The protocol's terms (epoch, seal, grant,
// barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals, assertStringIncludes } from "@std/assert";
import type { DatabaseNode } from "../../pg/cluster/mod.ts";
import type { Observation } from "../../pg/policy/mod.ts";
import { member, membersById, openState, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import {
  alive,
  policyInput,
  primaryReport,
  report,
  sealedReport,
  unheard,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import type { Explanation } from "../ha/policy_messages.ts";
import { explainMembers } from "./failover.ts";

function codes(seen: Readonly<Record<number, Observation>>, state = openState()): string[] {
  return explainMembers(state, policyInput(seen)).map(({ code }) => code);
}

Deno.test("explainMembers() gives each member's role, or why it cannot be promoted", () => {
  const all = { 1: alive(primaryReport()), 2: alive(report(2)), 3: alive(report(3)) };
  assertEquals(codes(all), ["primary", "standby", "standby"]);
  assertEquals(codes({}), ["primary", "node_unreachable", "node_unreachable"]);

  const odd = { 1: unheard("gone", 5), 2: alive(null), 3: alive(report(3, { position: null })) };
  assertEquals(codes(odd), ["primary", "no_report", "no_data"]);

  const tagged = openState({
    members: membersById(member(1), member(2, { tags: { nofailover: true } }), member(3, { incarnation: 31 })),
  });

  assertEquals(codes(all, tagged), ["primary", "nofailover", "not_registered"]);
});

Deno.test("during an attempt the explanation says who has not sealed, and who has more WAL", () => {
  const seen = { 1: alive(report(1)), 2: alive(sealedReport(2, 90)), 3: alive(sealedReport(3, 100)) };
  assertEquals(codes(seen, sealingState()), ["no_final_wal_position", "behind", "candidate"]);
});

const POSITION = { epoch: 1, lsn: 0x3000100 };
const SHOWN_POSITION = "LSN 0/3000100 (primary change 1)";

function textOf(id: number, explanations: readonly Explanation[]): string {
  return explanations.find(({ member }) => member === id)?.text ?? "";
}

Deno.test("a node that cannot be promoted still shows its WAL position", () => {
  const exclusions: Partial<DatabaseNode>[] = [
    { isReplica: true },
    { isRemote: true },
    { maintenance: true },
    { stopped: true },
    { leaving: true },
    { tags: { ...member(3).tags, nofailover: true } },
    { incarnation: 31 },
  ];
  const input = policyInput({ 3: alive(report(3, { position: POSITION })) });

  for (const exclusion of exclusions) {
    const state = openState({ members: membersById(member(1), member(2), { ...member(3), ...exclusion }) });

    assertStringIncludes(textOf(3, explainMembers(state, input)), SHOWN_POSITION, JSON.stringify(exclusion));
  }
});

Deno.test("the primary and a node that has not sealed show their WAL positions", () => {
  const input = policyInput({
    1: alive(primaryReport({}, { position: POSITION })),
    2: alive(report(2, { position: POSITION })),
  });

  assertStringIncludes(textOf(1, explainMembers(openState(), input)), SHOWN_POSITION);
  assertStringIncludes(textOf(2, explainMembers(sealingState(), input)), SHOWN_POSITION);
});

Deno.test("the WAL position of an unreachable node is marked as its last reported one", () => {
  const lost = { ...unheard("gone", 5000), report: report(3, { position: POSITION }) };

  const text = textOf(3, explainMembers(openState(), policyInput({ 3: lost })));

  assertStringIncludes(text, `last reported WAL position was ${SHOWN_POSITION}`);
});

Deno.test("a node that has restarted without a quorum shows its own WAL position before its first report", () => {
  const input = policyInput({ 3: { ...unheard("silent", 5000), report: null, isStarting: true } });

  const explanations = explainMembers(openState(), input, { id: 3, position: POSITION });

  assertEquals(explanations.at(-1)?.code, "no_report");
  assertStringIncludes(textOf(3, explanations), SHOWN_POSITION);
});
