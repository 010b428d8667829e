// Tests the steps by which the winner of a failover becomes the primary. `runPlan()` simulates an agent's steps until
// it is idle.
//
// `testView(id, patch)` is what the agent of a standby observes locally, and `cutStandby()` is a standby without an
// upstream. In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2.
// `copy(id)` identifies a node's data directory (incarnation 10 * id by default). The protocol's terms (epoch, seal,
// grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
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
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

Deno.test("a winning standby seals, closes and finishes replay before it promotes (R12, R19, R20)", () => {
  const before = testView(2, {
    server: standby({ endLsn: 100, replayLsn: 80, replayDone: false, sessions: 2 }),
    slots: [],
  });
  const sealed = runPlan(sealingState(), before);

  assertEquals(sealed.kinds, ["cut_upstream"]);

  const granted = applyAccepted(sealed.state, grantCommand());
  const { kinds, state } = runPlan(granted, sealed.view);

  assertEquals(kinds, [
    "set_slots",
    "set_rule",
    "close",
    "unblock_replay",
    "own",
    "promote",
    "announce_promotion",
    "barrier",
    "announce_opening",
    "open",
  ]);
  assertEquals(state.phase, { kind: "open", epoch: 2, switchover: null });
  assertEquals(state.rules.map(({ number }) => number), [2]);
});

Deno.test("the old primary may win, as a closed standby that promotes anew (R16, R24)", () => {
  const sealed = runPlan(sealingState(), primaryTestView());
  assertEquals(sealed.kinds, ["pledge", "stop", "start"]);

  const granted = applyAccepted(
    sealed.state,
    grantCommand({
      winner: copy(1),
      standbys: [copy(2), copy(3)],
      sealed: [{ ...copy(1), position: { epoch: 1, lsn: 100 } }],
    }),
  );

  assertEquals(runPlan(granted, sealed.view).kinds, [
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

Deno.test("a takeover resumes from wherever the agent died (R15)", () => {
  const granted = applyAccepted(sealingState(), grantCommand());
  let view = testView(2, {
    server: cutStandby({ replayLsn: 80, replayDone: false }),
    saved: { pledge: 2, upstream: null },
    slots: [],
  });
  let state = granted;

  for (let i = 0; i < 30; i += 1) {
    const step = nextStep(state, view);
    if (step.kind === "idle") break;
    // Simulate a restart of the agent before this step: it forgets its configuration and its barrier.
    const restarted = patchView(view, { rendered: { hba: null, rule: null, upstream: null }, barrier: 0, slots: [] });
    const end = runPlan(state, restarted);

    assertEquals(end.state.phase.kind, "open", step.kind);

    state = committed(state, view, step);
    view = effectOf(view, step);
  }

  assertEquals(state.phase.kind, "open");
});

Deno.test("a promotion waits for each of its preconditions (R13, R19)", () => {
  const granted = applyAccepted(sealingState(), grantCommand());
  const ready = testView(2, {
    server: cutStandby(),
    rendered: { hba: "closed", rule: 2 },
    saved: { pledge: 2, upstream: null, epoch: 2 },
  });
  const stepFor = (patch: ViewPatch): AgentStep["kind"] => nextStepKind(granted, patchView(ready, patch));

  assertEquals(nextStep(granted, ready), { kind: "promote", timeline: 3 });
  assertEquals(stepFor({ saved: { upstream: { id: 1, epoch: 1 } } }), "cut_upstream");
  assertEquals(stepFor({ server: cutStandby({ receiver: true }) }), "cut_upstream");
  assertEquals(stepFor({ slots: [] }), "set_slots");
  // No slot may be free: that must not prevent a promotion (T23).
  assertEquals(stepFor({ slots: [], failedSteps: 1 }) === "set_slots", false);
  assertEquals(stepFor({ rendered: { hba: "closed", rule: 0 } }), "set_rule");
  assertEquals(stepFor({ rendered: { hba: "open", rule: 2 } }), "close");
  assertEquals(stepFor({ server: cutStandby({ sessions: 1 }) }), "close");
  assertEquals(stepFor({ server: cutStandby({ replayDone: false }) }), "unblock_replay");
  assertEquals(stepFor({ saved: { epoch: 1 } }), "own");
});

Deno.test("a winner that promoted and stopped before it could announce that does not promote twice (R17, R24)", () => {
  const granted = applyAccepted(sealingState(), grantCommand());
  const view = testView(2, {
    server: cutStandby({ timeline: 3 }),
    rendered: { hba: "closed", rule: 2 },
    saved: { pledge: 2, upstream: null, epoch: 2 },
  });

  assertEquals(nextStepKind(granted, view), "idle");
});

Deno.test("a winner that stops between promotion and opening does not resume its takeover (R21, R24)", () => {
  const stepFor = (server: LocalView["server"]): AgentStep["kind"] =>
    nextStepKind(
      grantedState(),
      testView(2, { server, rendered: { hba: "closed", rule: 2 }, saved: { pledge: 2, epoch: 2, upstream: null } }),
    );
  assertEquals(stepFor(cutStandby()), "idle");
  assertEquals(stepFor({ kind: "hung", detail: "" }), "idle");
});

Deno.test("a winner applies parameters while its barrier fails, but not while its promotion does (R21)", () => {
  const granted = applyAccepted(sealingState(), grantCommand());
  const promoted = applyAccepted(granted, { type: "promoted", epoch: 2, winner: copy(2), switchLsn: 100, atMs: 0 });
  const beforePromotion = testView(2, {
    server: cutStandby(),
    rendered: { hba: "closed", rule: 2 },
    saved: { pledge: 2, upstream: null, epoch: 2 },
  });
  const beforeBarrier = effectOf(beforePromotion, { kind: "promote", timeline: 3 });
  const appliesParameters = (state: ClusterState, view: LocalView, failedSteps: number): boolean =>
    plan(state, patchView(view, { failedSteps })).deferred.some(({ kind }) => kind === "apply_parameters");

  assertEquals(appliesParameters(granted, beforePromotion, 1), false, "after a failed promotion");
  assertEquals(appliesParameters(promoted, beforeBarrier, 0), false, "at the first try of the barrier");
  assertEquals(appliesParameters(promoted, beforeBarrier, 1), true, "after a failed barrier");
});
