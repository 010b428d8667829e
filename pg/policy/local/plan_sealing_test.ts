// Tests the steps by which an agent seals its node during a failover or switchover.
//
// `testView(id, patch)` is what the agent of a standby observes locally, and `cutStandby()` is a standby without an
// upstream. In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3. `copy(id)` identifies a node's
// data directory (incarnation 10 * id by default), and `rule(standbys, k)` is a sync rule. The protocol's terms (epoch,
// seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import { applyAccepted, copy, grantAt, rule, sealingState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { EMPTY, nextStepKind, STOPPED, UNUSABLE } from "../../../tests/kits/pg/policy/plan_kit.ts";
import {
  cutStandby,
  primaryServer,
  primaryTestView,
  standby,
  testView,
  type ViewPatch,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import type { ClusterState, SyncRule } from "../../cluster/mod.ts";
import { nextStep } from "./plan.ts";
import { isSealed } from "./plan_sealing.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

/** A switchover to `target` in its sealing phase. */
function planned(target: number | null = 2): ClusterState {
  return sealingState({
    phase: { kind: "sealing", epoch: 2, attempt: { kind: "planned", target }, catchUp: null },
  });
}

Deno.test("an agent pledges before any other step of an attempt, even while a job runs (R11, R12)", () => {
  // A standby's disconnection and pledge go into one write, unless that has failed.
  assertEquals(nextStep(sealingState(), testView(2)), { kind: "cut_upstream", pledge: 2 });

  const views: readonly LocalView[] = [
    testView(2, { failedSteps: 1 }),
    primaryTestView(),
    testView(3, { data: EMPTY, server: STOPPED, saved: { incarnation: null } }),
    testView(3, { job: { kind: "clone", epoch: 1 } }),
    testView(3, { server: { kind: "hung", detail: "" } }),
  ];

  for (const view of views) {
    assertEquals(nextStep(sealingState(), view), { kind: "pledge", epoch: 2 });
  }

  const job = testView(3, { job: { kind: "clone", epoch: 1 }, saved: { pledge: 2 } });
  assertEquals(nextStepKind(sealingState(), job), "idle");
});

Deno.test("a standby is idle only after it has disconnected from its upstream (R12, T13)", () => {
  const stepFor = (patch: ViewPatch): AgentStep["kind"] =>
    nextStepKind(sealingState(), testView(2, { ...patch, saved: { pledge: 2, ...patch.saved } }));
  assertEquals(stepFor({}), "cut_upstream");
  assertEquals(stepFor({ server: cutStandby() }), "cut_upstream");
  assertEquals(stepFor({ saved: { upstream: null } }), "cut_upstream");
  assertEquals(stepFor({ server: cutStandby(), saved: { upstream: null } }), "idle");

  const starting = { kind: "starting" } as const;
  assertEquals(stepFor({ server: starting, saved: { upstream: null } }), "idle");
  // A rewound standby may stream while it starts, before it can be queried.
  assertEquals(stepFor({ server: starting }), "stop");
});

Deno.test("the old primary is stopped, and restarts as a closed standby (R12, R23)", () => {
  const stepFor = (server: LocalView["server"], state = sealingState()): AgentStep =>
    nextStep(state, primaryTestView({ server, saved: { pledge: 2 } }));
  assertEquals(stepFor(primaryServer()), { kind: "stop", mode: "immediate", why: "A primary change is starting" });
  assertEquals(stepFor(STOPPED), { kind: "start" });
  assertEquals(stepFor(cutStandby()).kind, "idle");

  for (const server of [{ kind: "hung", detail: "" }, { kind: "leftovers" }] as const) {
    const step = stepFor(server);
    assert(step.kind === "stop" && step.mode === "immediate");
  }
});

Deno.test("a switchover shuts the primary down cleanly, and standbys wait a while for that (R32, T25)", () => {
  const oldPrimaryStep = (phaseMs: number, server: LocalView["server"]): AgentStep =>
    nextStep(planned(), primaryTestView({ phaseMs, server, saved: { pledge: 2 } }));
  const modeOf = (step: AgentStep): string => step.kind === "stop" ? step.mode : step.kind;

  assertEquals(modeOf(oldPrimaryStep(4999, primaryServer())), "fast");
  assertEquals(modeOf(oldPrimaryStep(5000, primaryServer())), "immediate");
  assertEquals(modeOf(oldPrimaryStep(400, STOPPED)), "start");

  const standbyStep = (phaseMs: number, server = standby()): AgentStep["kind"] =>
    nextStepKind(planned(), testView(2, { phaseMs, server, saved: { pledge: 2 } }));
  assertEquals(standbyStep(4999), "idle");
  assertEquals(standbyStep(5000), "cut_upstream");
  assertEquals(standbyStep(0, standby({ streaming: false })), "cut_upstream");

  const cleanlyStopped = primaryTestView({
    server: STOPPED,
    data: { kind: "present", systemId: "7000", timeline: 2, shutdownLsn: 100 },
    saved: { pledge: 2 },
  });

  assertEquals(nextStepKind(planned(), cleanlyStopped), "idle");
  assertEquals(nextStepKind(sealingState(), cleanlyStopped), "start");
});

Deno.test("a cleanly stopped member starts as the target of a catch-up, and not as its source (R16, R32)", () => {
  const catchUpState = (source: number, target = 2): ClusterState =>
    applyAccepted(planned(), {
      type: "catch_up",
      epoch: 2,
      catchUp: { source: copy(source), target: copy(target), epoch: 1, lsn: 100 },
    });
  const cleanlyStopped = primaryTestView({
    server: STOPPED,
    data: { kind: "present", systemId: "7000", timeline: 2, shutdownLsn: 100 },
    saved: { pledge: 2 },
  });

  assertEquals(nextStepKind(catchUpState(1), cleanlyStopped), "idle");
  assertEquals(nextStepKind(catchUpState(3), cleanlyStopped), "idle");
  assertEquals(nextStepKind(catchUpState(3, 1), cleanlyStopped), "start");
});

Deno.test("a member fetches missing WAL from a sealed one, and then seals again (R14, R16)", () => {
  const catchUp = { source: copy(3), target: copy(2), epoch: 2, lsn: 150 };
  const state = applyAccepted(
    sealingState({
      grants: [grantAt(1), grantAt(2, { startLsn: 90 })],
      phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
    }),
    { type: "catch_up", epoch: 3, catchUp },
  );
  const viewAt = (lsn: number, { saved, ...patch }: ViewPatch = {}, id = 2): LocalView =>
    testView(id, {
      server: cutStandby({ endLsn: lsn, replayLsn: lsn }),
      ...patch,
      saved: { pledge: 3, upstream: null, ...saved },
    });

  assertEquals(
    nextStepKind(state, viewAt(80, { server: standby(), saved: { upstream: { id: 1, epoch: 1 } } })),
    "cut_upstream",
  );
  assertEquals(nextStep(state, viewAt(80)), { kind: "catch_up", epoch: 3, catchUp, fromLsn: 80 });
  // A record may be longer than what has arrived.
  assertEquals(nextStep(state, viewAt(80, { caughtUpLsn: 120 })), {
    kind: "catch_up",
    epoch: 3,
    catchUp,
    fromLsn: 120,
  });

  const [caughtUp, diverged, other] = [viewAt(150, { saved: { epoch: 2 } }), viewAt(100), viewAt(80, {}, 3)];
  assertEquals([viewAt(80), caughtUp, diverged, other].map((view) => isSealed(state, view)), [
    false,
    true,
    true,
    true,
  ]);
});

Deno.test("a member without valid data pledges and does nothing more (R11)", () => {
  for (const data of [EMPTY, UNUSABLE]) {
    const view = testView(3, { data, server: STOPPED, saved: { pledge: 2 } });
    assertEquals(nextStepKind(sealingState(), view), "idle");
  }
});

Deno.test("the old primary delays its recovery for the takeover, unless it is alone (R6, R12)", () => {
  const stepFor = (rules: SyncRule[], phaseMs: number): AgentStep["kind"] =>
    nextStepKind(sealingState({ rules }), primaryTestView({ server: STOPPED, saved: { pledge: 2 }, phaseMs }));
  assertEquals(stepFor([rule([copy(2), copy(3)], 1)], 100), "idle");
  assertEquals(stepFor([rule([copy(2), copy(3)], 1)], 400), "start");
  assertEquals(stepFor([rule([], 0)], 0), "start");
});
