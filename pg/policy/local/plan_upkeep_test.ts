// Tests the routine steps of an agent, and their order: restarts, cleanup and operators' tasks.
//
// `testView(id, patch)` is what the agent of a standby observes locally, and `cutStandby()` is a standby without an
// upstream. In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2. The
// protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import {
  applyAccepted,
  grantCommand,
  grantedState,
  openState,
  sealingState,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import { STOPPED } from "../../../tests/kits/pg/policy/plan_kit.ts";
import {
  cutStandby,
  patchView,
  primaryServer,
  primaryTestView,
  standby,
  testView,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import { type ClusterState, newestEpoch, patchMember } from "../../cluster/mod.ts";
import { plan } from "./plan.ts";
import type { LocalView } from "./view.ts";

/** The kinds of all planned steps, including prerequisites and deferred ones. */
function allKindsOf(state: ClusterState, view: LocalView): string[] {
  const { prerequisites, steps, deferred } = plan(state, view);
  return [...prerequisites, ...steps, ...deferred].map(({ kind }) => kind);
}

/** The kinds of the main steps only. */
function stepsOf(state: ClusterState, view: LocalView): string[] {
  return plan(state, view).steps.map(({ kind }) => kind);
}

Deno.test("without a confirmed state, an agent only starts a standby once, guards and fences (R15, R28)", () => {
  const isolated = { sinceLeaderContactMs: 7000, unacknowledgedMs: 7000 };
  const table: [LocalView, string[]][] = [
    [testView(2, { standing: "unconfirmed", server: cutStandby() }), ["idle"]],
    [testView(2, { standing: "unconfirmed", server: STOPPED, isFirst: true }), ["start"]],
    [testView(2, { standing: "leaderless", server: STOPPED }), ["idle"]],
    [primaryTestView({ standing: "unconfirmed" }), ["idle"]],
    [primaryTestView({ standing: "leaderless" }), ["hold_guard", "idle"]],
    [primaryTestView({ standing: "leaderless", ...isolated }), ["hold_guard", "close"]],
  ];

  assertEquals(table.map(([view]) => allKindsOf(openState(), view)), table.map(([, kinds]) => kinds));
});

Deno.test("a removed node stops its PostgreSQL, and does nothing else", () => {
  assertEquals(allKindsOf(openState(), testView(2, { standing: "removed", mayHaveOldData: true })), ["stop"]);
  assertEquals(allKindsOf(openState(), testView(2, { standing: "removed", server: STOPPED, isFirst: true })), ["idle"]);
});

Deno.test("a pledge, or the preparation of a promotion, is planned together with the next step", () => {
  assertEquals(stepsOf(sealingState(), primaryTestView()), ["pledge", "stop"]);

  const granted = applyAccepted(sealingState(), grantCommand());
  const winner = (replayDone: boolean): LocalView =>
    testView(2, { saved: { pledge: 2, upstream: null }, server: cutStandby({ endLsn: 100, replayDone }) });

  assertEquals(stepsOf(granted, winner(true)), ["set_rule", "promote"]);
  assertEquals(stepsOf(granted, winner(false)), ["set_rule"]);
});

Deno.test("a server that was promoted without a grant is marked and stopped on one observation (R33)", () => {
  assertEquals(stepsOf(openState(), testView(2, { server: primaryServer({ timeline: 3 }) })), ["own", "stop"]);
});

Deno.test("replaced data is deleted only while its successor streams, and no job runs (R29)", () => {
  const drops = (view: LocalView): boolean =>
    allKindsOf(openState(), patchView(view, { mayHaveOldData: true })).includes("drop_old_data");
  assertEquals(drops(testView(2)), true);
  assertEquals(drops(testView(2, { server: standby({ streaming: false }) })), false);
  assertEquals(drops(testView(2, { job: { kind: "clone", epoch: 1 } })), false);
});

Deno.test("a standby is restarted for settings below the primary's, and once in an epoch if it is stuck (T30)", () => {
  const state = openState();
  assertEquals(stepsOf(state, testView(2, { server: standby({ pausedFor: ["max_connections"] }) })), ["stop"]);
  assertEquals(stepsOf(state, testView(2, { stuckMs: 2999, noProgressMs: 3000 })), ["idle"]);
  assertEquals(stepsOf(state, testView(2, { stuckMs: 3000, noProgressMs: 3000 })), ["stop_stuck"]);
  assertEquals(stepsOf(state, testView(2, { stuckMs: 3000, noProgressMs: 0 })), ["idle"], "it replays the archive");
  assertEquals(stepsOf(state, testView(2, { stuckMs: 3000, noProgressMs: 3000, restartedEpoch: 1 })), ["idle"]);
});

Deno.test("manually paused replay is resumed only if the standby does not stream (T37)", () => {
  const resumes = (streaming: boolean): boolean =>
    allKindsOf(openState(), testView(2, { server: standby({ pausedFor: [], streaming }) })).includes("resume_replay");
  assertEquals([resumes(true), resumes(false)], [false, true]);
});

Deno.test("a reinit is taken up before a clone begins, so that the node does not clone twice", () => {
  const task = { number: 1, kind: "reinit", inPlace: false, atMs: 0, outcome: null } as const;
  const stepsOf = (state: ClusterState, startedTask: number): string[] => {
    const withTask = patchMember({ ...state, rules: [] }, 3, { ...present(state.members.get(3), "node 3"), task });
    const view = testView(3, { data: { kind: "empty" }, server: { kind: "stopped" }, startedTask });
    return plan(withTask, view).steps.map(({ kind }) => kind);
  };

  assertEquals(stepsOf(openState(), 0), ["idle"]);
  assertEquals(stepsOf(openState(), 1), ["clone"]);
  // The opening may wait for this clone, so the task does not wait for the opening (R21).
  assertEquals(stepsOf(grantedState(), 0), ["idle"]);
  assertEquals(stepsOf(grantedState(), 1), ["clone"]);
});

Deno.test("a restart aborts a running clone only if a reinit requested it", () => {
  const task = { number: 2, kind: "restart", inPlace: false, atMs: 0, outcome: null } as const;
  const aborts = (state: ClusterState, { isReinit }: { isReinit: boolean }): boolean => {
    const withTask = patchMember(state, 3, { ...present(state.members.get(3), "node 3"), task });
    const job = { kind: "clone", epoch: newestEpoch(state) } as const;
    return allKindsOf(
      withTask,
      testView(3, { job, stall: { ms: 0, isSourceLost: false }, reinit: isReinit ? "keep_old_data" : "none" }),
    ).includes(
      "abort_job",
    );
  };

  assertEquals(aborts(openState(), { isReinit: true }), true);
  assertEquals(aborts(openState(), { isReinit: false }), false);
  assertEquals(aborts(grantedState(), { isReinit: true }), true);
});

Deno.test("an operator's task comes last, and waits for the end of a change of primary", () => {
  const task = { number: 1, kind: "restart", inPlace: false, atMs: 0, outcome: null } as const;
  const withTask = (state: ClusterState): ClusterState =>
    patchMember(state, 3, { ...present(state.members.get(3), "node 3"), task });

  assertEquals(allKindsOf(withTask(openState()), testView(3)).at(-1), "run_task");
  assertEquals(allKindsOf(withTask(grantedState()), testView(3)).includes("run_task"), false);
});

Deno.test("a standby reconnects a stream that has been blocked for half of failover_timeout (R40)", () => {
  const reconnects = (blockedMs: number): boolean =>
    allKindsOf(openState(), testView(2, { server: standby({ blockedMs }) })).includes("reconnect_stream");
  assertEquals([reconnects(2499), reconnects(2500)], [false, true]);
});
