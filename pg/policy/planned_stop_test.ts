// Tests when a requested switchover from node 1 to node 3 begins. Routers first hold their clients' sessions.

import { assertEquals } from "@std/assert";
import { applyAccepted, openState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, primaryReport, report, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import { decide } from "./decide.ts";
import { plannedStopOf } from "./planned_stop.ts";
import type { AgentReport } from "./report/agent_report.ts";
import type { RouterReport } from "./report/planned_stop.ts";

const SWITCHOVER = applyAccepted(openState(), { type: "switchover", epoch: 1, target: 3 });
const HELD: RouterReport = { stop: "switchover 1", stage: "held", patienceMs: 6000 };
const AHEAD_LSN = 1_000_000;

const CASES: readonly (readonly [when: string, target: Partial<AgentReport>, phaseMs: number, begins: boolean])[] = [
  ["its target is ready and its routers hold", {}, 0, true],
  ["the target has not seen the request", { readyForSwitchover: 0 }, 9000, false],
  ["the target does not stream", { following: null }, 9000, false],
  ["the target is far behind", { replayLsn: 100 }, 2999, false],
  ["the target stays far behind", { replayLsn: 100 }, 3000, true],
  ["a router waits for a transaction", { router: { ...HELD, stage: "holding" } }, 8999, false],
  ["a router has not seen the request", { router: { ...HELD, stop: "switchover 0" } }, 0, false],
  ["a router has exceeded its time limit", { router: { ...HELD, stage: "waiting" } }, 9000, true],
];

for (const [when, patch, phaseMs, begins] of CASES) {
  Deno.test(`a switchover ${begins ? "begins" : "waits"} when ${when} (R32, R36)`, () => {
    const ready = { readyForSwitchover: 1, replayLsn: AHEAD_LSN, router: HELD };
    const input = policyInput({
      1: alive(primaryReport({ switchover: 1 }, ready)),
      // Node 2 is down, so its router's last report must not delay the switchover.
      2: unheard("gone", 5, report(2, { router: { ...HELD, stage: "waiting" } })),
      3: alive(report(3, { ...ready, ...patch })),
    }, { phaseMs });

    assertEquals(decide(SWITCHOVER, input).command?.type === "attempt", begins);
  });
}

Deno.test("plannedStopOf() names the members that a switchover or a restart concerns", () => {
  assertEquals(plannedStopOf(openState()), null);
  assertEquals(plannedStopOf(SWITCHOVER), { id: "switchover 1", members: [1, 3] });

  const task = { type: "task", id: 2, inPlace: false, atMs: 0 } as const;
  const stopAfterTask = (kind: "restart" | "reload"): unknown =>
    plannedStopOf(applyAccepted(openState(), { ...task, kind }));

  assertEquals(stopAfterTask("restart"), { id: "stop 1", members: [2] });
  assertEquals(stopAfterTask("reload"), null);
});
