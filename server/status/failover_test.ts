import { assertEquals } from "@std/assert";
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
import { explainMembers } from "./failover.ts";

function codes(seen: Readonly<Record<number, Observation>>, state = openState()): string[] {
  return explainMembers(state, policyInput(seen)).map(({ code }) => code);
}

Deno.test("the explanation says of each member why it is the primary or not", () => {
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
