// Tests what an agent plans in one round: its main steps, and the upkeep before and after them.
//
// An epoch is the term of one primary. In `openState()`, node 1 is the primary of epoch 1. `sealingState()` and
// `grantedState()` are a failover before and after node 2 has won. A view is what an agent observes locally: by default
// a standby that streams. `cutStandby()` is a standby whose WAL receiver is stopped. A reinit is a requested clone.
//
// Numbers such as R15 refer to the rules and traps in docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import {
  applyAccepted,
  grantCommand,
  grantedState,
  member,
  openState,
  sealingState,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import { EMPTY, STOPPED } from "../../../tests/kits/pg/policy/plan_kit.ts";
import {
  cutStandby,
  primaryServer,
  primaryTestView,
  standby,
  testView,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import { type ClusterState, newestEpoch, patchMember } from "../../cluster/mod.ts";
import { plan } from "./plan.ts";
import type { LocalView } from "./view.ts";

/** The kinds of all planned steps, including the upkeep. */
function allKindsOf(state: ClusterState, view: LocalView): string[] {
  const { prerequisites, steps, deferred } = plan(state, view);
  return [...prerequisites, ...steps, ...deferred].map(({ kind }) => kind);
}

/** The kinds of the main steps only. */
function mainKindsOf(state: ClusterState, view: LocalView): string[] {
  return plan(state, view).steps.map(({ kind }) => kind);
}

function isPlanned(kind: string, state: ClusterState, view: LocalView): boolean {
  return allKindsOf(state, view).includes(kind);
}

const TASK_NUMBER = 1;

/** Adds an operator's pending task for node 3. */
function withTask(state: ClusterState, kind: "reinit" | "restart"): ClusterState {
  const task = { number: TASK_NUMBER, kind, inPlace: false, atMs: 0, outcome: null };
  return patchMember(state, 3, member(3, { task }));
}

// A restarted agent is "unconfirmed" until the Raft leader has confirmed that its state is current, and "leaderless" if
// that has failed.

// R15: acting on an outdated state could reconnect a standby to a replaced primary.
Deno.test("an agent with an unconfirmed state leaves a running server alone", () => {
  assertEquals(allKindsOf(openState(), testView(2, { standing: "unconfirmed", server: cutStandby() })), ["idle"]);
  assertEquals(allKindsOf(openState(), primaryTestView({ standing: "unconfirmed" })), ["idle"]);
});

Deno.test("an agent with an unconfirmed state starts a standby only in its first round", () => {
  const firstRound = testView(2, { standing: "unconfirmed", server: STOPPED, isFirst: true });
  const laterRound = testView(2, { standing: "leaderless", server: STOPPED });

  assertEquals(allKindsOf(openState(), firstRound), ["start"]);
  assertEquals(allKindsOf(openState(), laterRound), ["idle"]);
});

// R8: without an agent, a replaced primary would keep serving stale reads.
Deno.test("a leaderless primary keeps the guard process that stops it if its agent dies", () => {
  assertEquals(allKindsOf(openState(), primaryTestView({ standing: "leaderless" })), ["hold_guard", "idle"]);
});

// R28: that is `failover_timeout`, here 5 s, and two election timeouts of 1 s.
Deno.test("a leaderless primary rejects clients after 7 s without a leader or a standby", () => {
  const view = primaryTestView({ standing: "leaderless", sinceLeaderContactMs: 7000, unacknowledgedMs: 7000 });

  assertEquals(allKindsOf(openState(), view), ["hold_guard", "close"]);
});

Deno.test("a removed node stops its server without any upkeep", () => {
  assertEquals(allKindsOf(openState(), testView(2, { standing: "removed", mayHaveOldData: true })), ["stop"]);
});

Deno.test("a removed node does not start its server", () => {
  assertEquals(allKindsOf(openState(), testView(2, { standing: "removed", server: STOPPED, isFirst: true })), ["idle"]);
});

Deno.test("the old primary saves its pledge to leave its epoch and stops in the same round", () => {
  assertEquals(mainKindsOf(sealingState(), primaryTestView()), ["pledge", "stop"]);
});

Deno.test("a winner promotes in the round that sets its synchronous standbys only if replay is done", () => {
  const granted = applyAccepted(sealingState(), grantCommand());
  const saved = { pledge: 2, upstream: null };
  const replayed = testView(2, { saved, server: cutStandby({ replayDone: true }) });
  const replaying = testView(2, { saved, server: cutStandby({ replayDone: false }) });

  assertEquals(mainKindsOf(granted, replayed), ["set_rule", "promote"]);
  assertEquals(mainKindsOf(granted, replaying), ["set_rule"]);
});

// R33: it would be a second primary.
Deno.test("a standby that was promoted by hand is marked and stopped in the same round", () => {
  const view = testView(2, { server: primaryServer({ timeline: 3 }) });

  // The step "own" saves that the data belongs to no epoch.
  assertEquals(mainKindsOf(openState(), view), ["own", "stop"]);
});

// R29: until then the clone has not proved to be usable.
Deno.test("data that a clone has replaced is deleted only once the clone streams", () => {
  const connecting = testView(2, { mayHaveOldData: true, server: standby({ streaming: false }) });
  const streaming = testView(2, { mayHaveOldData: true });

  assertEquals(isPlanned("drop_old_data", openState(), connecting), false);
  assertEquals(isPlanned("drop_old_data", openState(), streaming), true);
});

Deno.test("replaced data is not deleted while a clone runs", () => {
  const view = testView(2, { mayHaveOldData: true, job: { kind: "clone", epoch: 1 } });

  assertEquals(isPlanned("drop_old_data", openState(), view), false);
});

// T30: PostgreSQL requires such settings to be at least as high as the primary's.
Deno.test("a standby is restarted if replay has paused for a setting below the primary's", () => {
  const view = testView(2, { server: standby({ pausedFor: ["max_connections"] }) });

  assertEquals(mainKindsOf(openState(), view), ["stop"]);
});

// A standby is stuck if it does not stream although its primary is up, as after it has received invalid WAL.

Deno.test("a standby is restarted once it has been stuck for 3 s", () => {
  assertEquals(mainKindsOf(openState(), testView(2, { stuckMs: 2999, noProgressMs: 3000 })), ["idle"]);
  assertEquals(mainKindsOf(openState(), testView(2, { stuckMs: 3000, noProgressMs: 3000 })), ["stop_stuck"]);
});

Deno.test("a stuck standby is not restarted while its replay makes progress", () => {
  assertEquals(mainKindsOf(openState(), testView(2, { stuckMs: 3000, noProgressMs: 0 })), ["idle"]);
});

Deno.test("a stuck standby is restarted only once per epoch", () => {
  const view = testView(2, { stuckMs: 3000, noProgressMs: 3000, restartedEpoch: 1 });

  assertEquals(mainKindsOf(openState(), view), ["idle"]);
});

// T37: a standby with paused replay cannot change its upstream.
Deno.test("manually paused replay is resumed only if the standby does not stream", () => {
  // A pause that no setting has caused is a manual one.
  const streaming = testView(2, { server: standby({ pausedFor: [], streaming: true }) });
  const disconnected = testView(2, { server: standby({ pausedFor: [], streaming: false }) });

  assertEquals(isPlanned("resume_replay", openState(), streaming), false);
  assertEquals(isPlanned("resume_replay", openState(), disconnected), true);
});

// R40: it must try a new connection well before the primary is blamed.
Deno.test("a standby reconnects a stream that has been blocked for half of the 5 s failover_timeout", () => {
  const blockedFor = (blockedMs: number) => testView(2, { server: standby({ blockedMs }) });

  assertEquals(isPlanned("reconnect_stream", openState(), blockedFor(2499)), false);
  assertEquals(isPlanned("reconnect_stream", openState(), blockedFor(2500)), true);
});

// R21: a clone also runs during a failover, because the new primary may need this standby.
Deno.test("an empty node takes up a pending reinit before it clones, so that it does not clone twice", () => {
  const beforeTask = testView(3, { data: EMPTY, server: STOPPED });
  const inTask = testView(3, { data: EMPTY, server: STOPPED, startedTask: TASK_NUMBER });

  for (const state of [openState({ rules: [] }), grantedState({ rules: [] })]) {
    assertEquals(mainKindsOf(withTask(state, "reinit"), beforeTask), ["idle"]);
    assertEquals(mainKindsOf(withTask(state, "reinit"), inTask), ["clone"]);
  }
});

/** Node 3 during a clone that makes progress. */
function cloningView(state: ClusterState, { isReinit }: { isReinit: boolean }): LocalView {
  const job = { kind: "clone", epoch: newestEpoch(state) } as const;
  return testView(3, { job, stall: { ms: 0, isSourceLost: false }, reinit: isReinit ? "keep_old_data" : "none" });
}

Deno.test("a restart aborts a running clone only if that is a reinit", () => {
  const state = withTask(openState(), "restart");

  assertEquals(isPlanned("abort_job", state, cloningView(state, { isReinit: true })), true);
  assertEquals(isPlanned("abort_job", state, cloningView(state, { isReinit: false })), false);
});

Deno.test("a restart aborts a reinit even during a failover", () => {
  const state = withTask(grantedState(), "restart");

  assertEquals(isPlanned("abort_job", state, cloningView(state, { isReinit: true })), true);
});

Deno.test("an operator's task runs after all other steps", () => {
  const kinds = allKindsOf(withTask(openState(), "restart"), testView(3));

  assertEquals(kinds.at(-1), "run_task");
});

Deno.test("an operator's restart waits for the end of a failover", () => {
  assertEquals(isPlanned("run_task", withTask(grantedState(), "restart"), testView(3)), false);
});
