import { assertEquals, assertMatch } from "@std/assert";
import {
  applyAccepted,
  grantedState,
  openState,
  primaryReport,
  sealingState,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import type { ClusterState, MemberId } from "../cluster/mod.ts";
import { whyIrreplaceable } from "./member_changes.ts";
import type { AgentReport } from "./report.ts";

function assertObjection(why: string | null, expected: RegExp | null): void {
  if (expected === null) assertEquals(why, null);
  else assertMatch(why ?? "", expected);
}

const NOT_OPEN = /No primary is open/;
const WINNER = { epoch: 2, open: false };

const REPLACEMENTS: readonly [string, ClusterState, MemberId, AgentReport | null, RegExp | null][] = [
  ["a standby of an open primary", openState(), 3, primaryReport(), null],
  ["the primary, whatever it has reported", openState(), 1, primaryReport(), /is the primary/],
  ["a standby of a silent primary", openState(), 3, null, NOT_OPEN],
  ["a standby of a closed primary", openState(), 3, primaryReport({ open: false }), NOT_OPEN],
  ["a standby of a failing primary", openState(), 3, primaryReport({}, { lost: "disk_hung" }), NOT_OPEN],
  ["a standby, by a report of another epoch", openState(), 3, primaryReport({ epoch: 7 }), NOT_OPEN],
  ["a member during an attempt", sealingState(), 3, primaryReport(), NOT_OPEN],
  ["a witness during an attempt", sealingState(), 4, null, null],
  ["a member while the winner is about to open", grantedState(), 3, primaryReport(WINNER), NOT_OPEN],
  ["a member that the winner needs to open", grantedState(), 3, primaryReport({ ...WINNER, standbys: [] }), null],
  ["a member that leaves", applyAccepted(openState(), { type: "leave", id: 3 }), 3, primaryReport(), /being removed/],
];

for (const [name, state, id, report, expected] of REPLACEMENTS) {
  Deno.test(`an empty node ${expected ? "does not replace" : "replaces"} ${name} (R34)`, () =>
    assertObjection(whyIrreplaceable(state, id, report), expected));
}
