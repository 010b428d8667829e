// Tests when a requested switchover from node 1 to node 3 begins. First the target must be ready, and each node's
// router (the proxy in front of PostgreSQL) must hold its clients' sessions, so that they wait instead of failing.
//
// See docs/internals/rules.md for the readiness of the target (R32) and the holding of sessions (R36).

import { assertEquals } from "@std/assert";
import { applyAccepted, openState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, primaryReport, report, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import { decide } from "./decide.ts";
import { plannedStopOf } from "./planned_stop.ts";
import type { AgentReport } from "./report/agent_report.ts";
import type { RouterReport } from "./report/planned_stop.ts";

/** The cluster's first switchover, which has the number 1. */
const SWITCHOVER = applyAccepted(openState(), { type: "switchover", epoch: 1, target: 3 });

/** How long a router says that it may need. Any value would do. */
const ROUTER_PATIENCE_MS = 6000;

/** A router that is ready. Its stages are "waiting", "quiet", "holding" and "held". */
const HELD: RouterReport = { stop: "switchover 1", stage: "held", patienceMs: ROUTER_PATIENCE_MS };

/** How long a target gets to catch up. The routers' time limit starts after that. */
const CATCH_UP_MS = 3000;
const ROUTER_LIMIT_MS = CATCH_UP_MS + ROUTER_PATIENCE_MS;

const PRIMARY_LSN = 1_000_000;

/** Whether the switchover begins after `waitedMs`, if node 3 reports `target` and everything else is ready. */
function begins({ target = {}, waitedMs = 0 }: { target?: Partial<AgentReport>; waitedMs?: number }): boolean {
  const ready = { readyForSwitchover: 1, replayLsn: PRIMARY_LSN, router: HELD };
  const input = policyInput(
    {
      1: alive(primaryReport({ switchover: 1 }, ready)),
      // Node 2 is down, so its router's last report must not delay the switchover.
      2: unheard("gone", 5, report(2, { router: { ...HELD, stage: "waiting" } })),
      3: alive(report(3, { ...ready, ...target })),
    },
    { phaseMs: waitedMs },
  );
  return decide(SWITCHOVER, input).command?.type === "attempt";
}

Deno.test("a switchover begins at once if its target and the live routers are ready", () => {
  assertEquals(begins({ waitedMs: 0 }), true);
});

Deno.test("a switchover keeps waiting for a target that has not seen the request", () => {
  // `readyForSwitchover` is the number of the request that a standby has prepared for, or 0.
  assertEquals(begins({ target: { readyForSwitchover: 0 }, waitedMs: ROUTER_LIMIT_MS }), false);
});

Deno.test("a switchover keeps waiting for a target that does not stream", () => {
  assertEquals(begins({ target: { following: null }, waitedMs: ROUTER_LIMIT_MS }), false);
});

Deno.test("a switchover waits a limited time for a target that is far behind", () => {
  // The target may be 64 KB behind `PRIMARY_LSN`.
  const target = { replayLsn: 100 };

  assertEquals(begins({ target, waitedMs: CATCH_UP_MS - 1 }), false);
  assertEquals(begins({ target, waitedMs: CATCH_UP_MS }), true);
});

Deno.test("a switchover waits for a router that is still waiting for a transaction to end", () => {
  assertEquals(begins({ target: { router: { ...HELD, stage: "holding" } }, waitedMs: ROUTER_LIMIT_MS - 1 }), false);
});

Deno.test("a switchover waits for a router that holds its sessions for an earlier request", () => {
  assertEquals(begins({ target: { router: { ...HELD, stop: "switchover 0" } } }), false);
});

Deno.test("a switchover begins without a router that has exceeded its time limit", () => {
  assertEquals(begins({ target: { router: { ...HELD, stage: "waiting" } }, waitedMs: ROUTER_LIMIT_MS }), true);
});

Deno.test("plannedStopOf() returns null in normal operation", () => {
  assertEquals(plannedStopOf(openState()), null);
});

Deno.test("plannedStopOf() names the primary and the target of a switchover", () => {
  assertEquals(plannedStopOf(SWITCHOVER), { id: "switchover 1", members: [1, 3] });
});

Deno.test("plannedStopOf() names the node of a requested restart", () => {
  // The stop is named after the restart's task, which is the cluster's first.
  const state = applyAccepted(openState(), { type: "task", kind: "restart", id: 2, inPlace: false, atMs: 0 });

  assertEquals(plannedStopOf(state), { id: "stop 1", members: [2] });
});

Deno.test("plannedStopOf() returns null for a reload, which ends no session", () => {
  const state = applyAccepted(openState(), { type: "task", kind: "reload", id: 2, inPlace: false, atMs: 0 });

  assertEquals(plannedStopOf(state), null);
});
