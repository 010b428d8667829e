// Tests the steps by which the winner of a failover becomes the primary.
//
// An epoch is the term of one primary. In a failover, each node pledges to follow no older epoch, and seals: it stops
// receiving WAL (R12). The next epoch is then granted to one node, here node 2. It promotes (R19), passes the barrier
// (one commit that a standby confirms under the sync rule, `synchronous_standby_names`), and opens to clients (R20).
//
// A view is what an agent observes locally, and `cutStandby()` is a standby whose WAL receiver is stopped. `runPlan()`
// simulates an agent's steps until it is idle. Numbers such as R19 refer to the rules and traps in
// docs/internals/rules.md.

import { assertEquals, assertNotEquals } from "@std/assert";
import {
  applyAccepted,
  copy,
  grantCommand,
  grantedState,
  sealingState,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import { committed, effectOf, nextStepKind, runPlan } from "../../../tests/kits/pg/policy/plan_kit.ts";
import {
  cutStandby,
  patchView,
  primaryTestView,
  standby,
  testView,
  type ViewPatch,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import type { ClusterState } from "../../cluster/mod.ts";
import { nextStep, plan } from "./plan.ts";
import type { LocalView } from "./view.ts";

const EPOCH_2_TIMELINE = 3;

/** Epoch 2 is granted to node 2 under sync rule 2, before and after its promotion is recorded. */
const GRANTED = applyAccepted(sealingState(), grantCommand());
const PROMOTED = applyAccepted(GRANTED, { type: "promoted", epoch: 2, winner: copy(2), switchLsn: 100, atMs: 0 });

/** Node 2 when only the promotion is left to do. */
const READY = testView(2, {
  server: cutStandby(),
  rendered: { hba: "closed", rule: 2 },
  saved: { pledge: 2, upstream: null, epoch: 2 },
});

Deno.test("a winning standby closes and finishes replay before it promotes", () => {
  const server = standby({ endLsn: 100, replayLsn: 80, replayDone: false, sessions: 2 });

  const sealing = runPlan(sealingState(), testView(2, { server, slots: [] }));
  const takeover = runPlan(GRANTED, sealing.view);

  assertEquals(sealing.kinds, ["cut_upstream"]);
  assertEquals(takeover.kinds, [
    "set_slots",
    "set_rule",
    "close",
    "unblock_replay",
    "own", // Saves the new epoch on disk.
    "promote",
    "announce_promotion",
    "barrier",
    "announce_opening",
    "open",
  ]);
  assertEquals(takeover.state.phase, { kind: "open", epoch: 2, switchover: null });
  assertEquals(takeover.state.rules.map(({ number }) => number), [2], "the opening has retired sync rule 1");
});

// R16, R24: it may win like any node, but never simply continues.
Deno.test("an old primary that wins restarts as a standby and promotes anew", () => {
  const grantToNode1 = grantCommand({
    winner: copy(1),
    standbys: [copy(2), copy(3)],
    sealed: [{ ...copy(1), position: { epoch: 1, lsn: 100 } }],
  });

  const sealing = runPlan(sealingState(), primaryTestView());
  const takeover = runPlan(applyAccepted(sealing.state, grantToNode1), sealing.view);

  assertEquals(sealing.kinds, ["pledge", "stop", "start"]);
  assertEquals(takeover.kinds, [
    "set_slots",
    "set_rule",
    "own",
    "promote",
    "announce_promotion",
    "barrier",
    "announce_opening",
    "open",
  ]);
});

/** What a restarted agent observes: it has forgotten the server's configuration and the barrier. */
function afterAgentRestart(view: LocalView): LocalView {
  return patchView(view, { rendered: { hba: null, rule: null, upstream: null }, barrier: 0, slots: [] });
}

// R15: what an agent has promised is on disk, and it reads the rest from the cluster.
Deno.test("a takeover completes whichever step the agent restarts before", () => {
  const maxSteps = 30; // Only a guard against an endless loop.
  let state = GRANTED;
  let view = testView(2, {
    server: cutStandby({ replayLsn: 80, replayDone: false }),
    saved: { pledge: 2, upstream: null },
    slots: [],
  });

  for (let i = 0; i < maxSteps; i += 1) {
    const step = nextStep(state, view);
    if (step.kind === "idle") break;

    const resumed = runPlan(state, afterAgentRestart(view));
    assertEquals(resumed.state.phase.kind, "open", `after a restart before ${step.kind}`);

    // Go on without the restart: apply the step to the cluster and to the node.
    state = committed(state, view, step);
    view = effectOf(view, step);
  }

  assertEquals(state.phase.kind, "open");
});

Deno.test("a prepared winner promotes to the granted timeline", () => {
  assertEquals(nextStep(GRANTED, READY), { kind: "promote", timeline: EPOCH_2_TIMELINE });
});

// Each case undoes one thing in `READY`. Replay is among them because a node seals before it has replayed (R13).
const PRECONDITIONS: { name: string; unmet: ViewPatch; step: string }[] = [
  { name: "removes its saved upstream", unmet: { saved: { upstream: { id: 1, epoch: 1 } } }, step: "cut_upstream" },
  { name: "stops its WAL receiver", unmet: { server: cutStandby({ receiver: true }) }, step: "cut_upstream" },
  { name: "creates its standbys' slots", unmet: { slots: [] }, step: "set_slots" },
  { name: "applies the sync rule", unmet: { rendered: { rule: 0 } }, step: "set_rule" },
  { name: "rejects new connections", unmet: { rendered: { hba: "open" } }, step: "close" },
  { name: "terminates its sessions", unmet: { server: cutStandby({ sessions: 1 }) }, step: "close" },
  { name: "replays all its WAL", unmet: { server: cutStandby({ replayDone: false }) }, step: "unblock_replay" },
  { name: "saves the new epoch", unmet: { saved: { epoch: 1 } }, step: "own" },
];

for (const { name, unmet, step } of PRECONDITIONS) {
  Deno.test(`a winner ${name} before it promotes`, () => {
    assertEquals(nextStepKind(GRANTED, patchView(READY, unmet)), step);
  });
}

// T23: a missing slot only delays a standby.
Deno.test("a failure to create slots does not hold up the promotion", () => {
  assertNotEquals(nextStepKind(GRANTED, patchView(READY, { slots: [], failedSteps: 1 })), "set_slots");
});

Deno.test("a winner that is a standby again after an unrecorded promotion does not promote twice", () => {
  // It is already on the granted timeline, which a second promotion must not reuse (R17).
  const view = patchView(READY, { server: cutStandby({ timeline: EPOCH_2_TIMELINE }) });

  assertEquals(nextStepKind(GRANTED, view), "idle");
});

// R21, R24: it waits for the next failover, like any primary that has stopped.
Deno.test("a winner that fails between its promotion and its opening does not resume its takeover", () => {
  assertEquals(nextStepKind(grantedState(), patchView(READY, { server: cutStandby() })), "idle");
  assertEquals(nextStepKind(grantedState(), patchView(READY, { server: { kind: "hung", detail: "" } })), "idle");
});

function appliesParameters(state: ClusterState, view: LocalView): boolean {
  return plan(state, view).deferred.some(({ kind }) => kind === "apply_parameters");
}

Deno.test("a winner does not apply changed parameters between tries to promote", () => {
  assertEquals(appliesParameters(GRANTED, patchView(READY, { failedSteps: 1 })), false);
});

Deno.test("a winner applies changed parameters only after its barrier has failed, which they may fix", () => {
  const beforeBarrier = effectOf(READY, { kind: "promote", timeline: EPOCH_2_TIMELINE });

  assertEquals(appliesParameters(PROMOTED, beforeBarrier), false);
  assertEquals(appliesParameters(PROMOTED, patchView(beforeBarrier, { failedSteps: 1 })), true);
});
