import { assertEquals } from "@std/assert";
import { attemptCommand } from "../../tests/kits/pg/cluster/command_kit.ts";
import { nextStepKind } from "../../tests/kits/pg/policy/plan_kit.ts";
import {
  alive,
  applyAccepted,
  failed,
  grantedState,
  loginsOf,
  openState,
  policyInput,
  primaryServer,
  report,
  sealedReport,
  testView,
  unheard,
  type ViewPatch,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import { fiveNodes, membersSealedAt, outcome } from "../../tests/kits/pg/policy/sealing_kit.ts";
import { beginRecord, type ClusterState, type MemberId } from "../cluster/mod.ts";
import type { Observation } from "./decision.ts";
import { assessPrimary } from "./primary_failure.ts";

/** Node 1 has opened and crashed. Since then these winners have failed to open, and node 2 is granted. */
function afterFailures(...failures: readonly (readonly [MemberId, string])[]): ClusterState {
  const start = { epoch: 1, kind: "failover", detail: { kind: "stopped" }, lostAtMs: 0, detectedAtMs: 0 } as const;
  const opened = beginRecord(grantedState(), { ...start, reason: "open_failed", from: 2, cause: "A" }, {
    openedAtMs: 1,
  });
  return failures.reduce(
    (state, [from, cause]) => beginRecord(state, { ...start, reason: "open_failed", from, cause }),
    beginRecord(opened, { ...start, reason: "postmaster_exited", from: 1 }),
  );
}

function unpromoted(state: ClusterState): ClusterState {
  return { ...state, grants: state.grants.map((grant) => ({ ...grant, promoted: grant.epoch < 2 })) };
}

Deno.test("a winner that can't open is replaced only while another may do better (R49)", () => {
  const failing = alive(report(2, { pledge: 2, ...failed("open_failed", 2, "A") }));
  const kindOf = (state: ClusterState, seen: Record<number, Observation> = {}): string =>
    assessPrimary(state, policyInput({ 1: alive(report(1)), 2: failing, 3: alive(report(3)), ...seen })).kind;
  assertEquals(kindOf(afterFailures()), "lost");
  assertEquals(kindOf(afterFailures([1, "A"])), "lost");
  assertEquals(kindOf(afterFailures([1, "A"], [3, "B"])), "lost");
  assertEquals(kindOf(afterFailures([1, "A"], [3, "A"])), "watch");
  assertEquals(kindOf(afterFailures([2, "A"])), "watch");
  assertEquals(kindOf(unpromoted(afterFailures([2, "A"]))), "lost");
  assertEquals(kindOf(unpromoted(afterFailures([2, "A"], [2, "A"], [2, "A"]))), "watch");
  assertEquals(
    kindOf(unpromoted(afterFailures([2, "A"])), { 1: alive(report(1, { state: "starting", role: "none" })) }),
    "watch",
  );
  const gone = unheard("gone", 5000);
  assertEquals(kindOf(unpromoted(afterFailures([2, "A"])), { 1: gone }), "watch");
  assertEquals(kindOf(afterFailures([3, "A"]), { 1: gone }), "watch");
  assertEquals(kindOf(afterFailures(), { 1: gone, 3: gone }), "watch");
  assertEquals(kindOf(afterFailures([1, "A"], [3, "A"]), { 2: gone }), "lost");
});

Deno.test("a winner that stays lets pgraft's OS user in, and goes on trying its barrier (R22, R49)", () => {
  const stepOf = (lostMs: number, isRetryDue: boolean, patch: ViewPatch = {}): string =>
    nextStepKind(
      grantedState(),
      testView(2, {
        server: primaryServer({ timeline: 3 }),
        saved: { pledge: 2, epoch: 2, upstream: null },
        rendered: { hba: "closed", rule: 2 },
        logins: loginsOf([1, 2, 3], []),
        openFailure: { count: 9, sinceMs: 9000, cause: "A", message: "It has failed", isRetryDue },
        lostMs,
        ...patch,
      }),
    );
  assertEquals(stepOf(0, true), "barrier");
  assertEquals(stepOf(1000, true), "admit_repair");
  assertEquals(stepOf(1000, false, { admitsRepair: true }), "idle");
  assertEquals(stepOf(1000, true, { admitsRepair: true }), "barrier");
});

Deno.test("a member that the others can't reach is left out only if they cover every rule (R2, R16)", () => {
  const state = applyAccepted(openState(), attemptCommand());
  const seen = { ...membersSealedAt({ 2: 200 }), 3: alive(sealedReport(3, 100, { unreachable: [2] })) };
  assertEquals(outcome(seen, state), ["grant", 2]);
  assertEquals(outcome({ ...seen, ...membersSealedAt({ 1: 200 }) }, state), ["grant", 1]);
  const five = {
    ...membersSealedAt({ 2: 200, 4: 90, 5: 80 }),
    3: alive(sealedReport(3, 100, { unreachable: [2] })),
  };
  assertEquals(outcome(five, fiveNodes()), ["grant", 3]);
});

Deno.test("a winner that has failed to open does not win again before a live standby has sealed (R49)", () => {
  const expected = { kind: "granted", epoch: 2 } as const;
  const state = applyAccepted(grantedState(), { ...attemptCommand(), epoch: 3, expected, reason: "open_failed" });
  const sealedAt = (id: number, lsn: number): Observation => alive(sealedReport(id, lsn, { pledge: 3, sealed: 3 }));
  const seen = { 1: alive(report(1)), 2: sealedAt(2, 200), 3: sealedAt(3, 100) };
  assertEquals(outcome(seen, state, 100)[1], null);
  assertEquals(outcome({ ...seen, 1: sealedAt(1, 200) }, state, 100), ["grant", 1]);
  assertEquals(outcome(seen, state, 10_000), ["grant", 2]);
});
