// Tests what happens when the winner of a failover cannot start accepting connections.
//
// `membersSealedAt()` maps node IDs to their final LSNs. `outcome()` returns the leader's command and the node that it
// selects, or what the leader waits for and null. In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and
// 3, and node 2 wins epoch 2. `alive(report)` is a node whose agent reports, and `unheard(kind, ms)` one whose process
// has exited ("gone") or has been unreachable ("silent") for that long. `failover_timeout` is 5 s. The protocol's terms
// (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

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

/** Node 1 has crashed, and node 2 is granted. Each failure is an earlier winner that did not open, and the cause. */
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

Deno.test("a winner that can't open is replaced only while another node may succeed (R49)", () => {
  const failing = alive(report(2, { pledge: 2, ...failed("open_failed", 2, "A") }));
  const verdict = (state: ClusterState, seen: Record<number, Observation> = {}): string =>
    assessPrimary(state, policyInput({ 1: alive(report(1)), 2: failing, 3: alive(report(3)), ...seen })).kind;

  // Node 2 fails with cause "A". It is replaced ("lost") until every node, or node 2 itself, has failed that way
  // before.
  assertEquals(verdict(afterFailures()), "lost");
  assertEquals(verdict(afterFailures([1, "A"])), "lost");
  assertEquals(verdict(afterFailures([1, "A"], [3, "B"])), "lost");
  assertEquals(verdict(afterFailures([1, "A"], [3, "A"])), "watch");
  assertEquals(verdict(afterFailures([2, "A"])), "watch");

  // A winner that has not promoted yet gets several tries.
  assertEquals(verdict(unpromoted(afterFailures([2, "A"]))), "lost");
  assertEquals(verdict(unpromoted(afterFailures([2, "A"], [2, "A"], [2, "A"]))), "watch");
  assertEquals(
    verdict(unpromoted(afterFailures([2, "A"])), { 1: alive(report(1, { state: "starting", role: "none" })) }),
    "watch",
  );

  // It is kept ("watch") while the other nodes can't take over, unless it is down itself.
  const down = unheard("gone", 5000);
  assertEquals(verdict(unpromoted(afterFailures([2, "A"])), { 1: down }), "watch");
  assertEquals(verdict(afterFailures([3, "A"]), { 1: down }), "watch");
  assertEquals(verdict(afterFailures(), { 1: down, 3: down }), "watch");
  assertEquals(verdict(afterFailures([1, "A"], [3, "A"]), { 2: down }), "lost");
});

Deno.test("a winner that is not replaced admits pgraft's OS user for repairs, and retries its barrier (R22, R49)", () => {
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
