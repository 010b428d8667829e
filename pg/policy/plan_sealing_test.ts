import { assert, assertEquals } from "@std/assert";
import { applyAccepted, copy, grantAt, rule, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { EMPTY, nextStepKind, STOPPED, UNUSABLE } from "../../tests/kits/pg/policy/plan_kit.ts";
import {
  cutStandby,
  primaryServer,
  primaryTestView,
  standby,
  testView,
  type ViewPatch,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import type { ClusterState, SyncRule } from "../cluster/mod.ts";
import { plan } from "./plan.ts";
import type { AgentStep, LocalView, StandbyServer } from "./view.ts";

function planned(target: number | null = 2): ClusterState {
  return sealingState({ phase: { kind: "sealing", epoch: 2, attempt: { kind: "planned", target }, catchUp: null } });
}

Deno.test("the pledge comes before everything else in an attempt, also beside a job (R11, R12)", () => {
  // A standby's disconnection and pledge go into one write, unless that has failed.
  assertEquals(plan(sealingState(), testView(2)), { kind: "cut_upstream", pledge: 2 });
  const views: readonly LocalView[] = [
    testView(2, { failures: 1 }),
    primaryTestView(),
    testView(3, { data: EMPTY, server: STOPPED, saved: { incarnation: null } }),
    testView(3, { job: { kind: "clone", epoch: 1 } }),
    testView(3, { server: { kind: "hung", detail: "" } }),
  ];
  for (const view of views) {
    assertEquals(plan(sealingState(), view), { kind: "pledge", epoch: 2 });
  }
  const job = testView(3, { job: { kind: "clone", epoch: 1 }, saved: { pledge: 2 } });
  assertEquals(nextStepKind(sealingState(), job), "idle");
});

Deno.test("a standby ends its stream, and only then is there nothing to do (R12, T13)", () => {
  const at = (patch: ViewPatch): AgentStep["kind"] =>
    nextStepKind(sealingState(), testView(2, { ...patch, saved: { pledge: 2, ...patch.saved } }));
  assertEquals(at({}), "cut_upstream");
  assertEquals(at({ server: cutStandby() }), "cut_upstream");
  assertEquals(at({ saved: { upstream: null } }), "cut_upstream");
  assertEquals(at({ server: cutStandby(), saved: { upstream: null } }), "idle");
  const starting = { kind: "starting" } as const;
  assertEquals(at({ server: starting, saved: { upstream: null } }), "idle");
  // One that was rewound may stream although nobody can look at it yet.
  assertEquals(at({ server: starting }), "stop");
});

Deno.test("a primary is ended and comes back as a closed standby (R12, R23)", () => {
  const at = (server: LocalView["server"], state = sealingState()): AgentStep =>
    plan(state, primaryTestView({ server, saved: { pledge: 2 } }));
  assertEquals(at(primaryServer()), { kind: "stop", mode: "immediate", why: "Epoch 2 begins" });
  assertEquals(at(STOPPED), { kind: "start" });
  assertEquals(at(cutStandby()).kind, "idle");
  for (const server of [{ kind: "hung", detail: "" }, { kind: "leftovers" }] as const) {
    const step = at(server);
    assert(step.kind === "stop" && step.mode === "immediate");
  }
});

Deno.test("a switchover shuts the primary down cleanly, and standbys wait a while for that (R32, T25)", () => {
  const old = (phaseMs: number, server: LocalView["server"]): AgentStep =>
    plan(planned(), primaryTestView({ phaseMs, server, saved: { pledge: 2 } }));
  const modeOf = (step: AgentStep): string => step.kind === "stop" ? step.mode : step.kind;
  assertEquals(modeOf(old(4999, primaryServer())), "fast");
  assertEquals(modeOf(old(5000, primaryServer())), "immediate");
  assertEquals(modeOf(old(400, STOPPED)), "start");
  const target = (phaseMs: number, server = standby()): AgentStep["kind"] =>
    nextStepKind(planned(), testView(2, { phaseMs, server, saved: { pledge: 2 } }));
  assertEquals(target(4999), "idle");
  assertEquals(target(5000), "cut_upstream");
  assertEquals(target(0, standby({ streaming: false })), "cut_upstream");
  const inOrder = primaryTestView({
    server: STOPPED,
    data: { kind: "present", systemId: "7000", timeline: 2, shutdownLsn: 100 },
    saved: { pledge: 2 },
  });
  assertEquals(nextStepKind(planned(), inOrder), "idle");
  assertEquals(nextStepKind(sealingState(), inOrder), "start");
});

Deno.test("a cleanly stopped member starts as the source or the target of a catch-up (R16, R32)", () => {
  const lacking = (source: number, target = 2): ClusterState =>
    applyAccepted(planned(), {
      type: "catch_up",
      epoch: 2,
      catchUp: { source: copy(source), target: copy(target), epoch: 1, lsn: 100 },
    });
  const inOrder = primaryTestView({
    server: STOPPED,
    data: { kind: "present", systemId: "7000", timeline: 2, shutdownLsn: 100 },
    saved: { pledge: 2 },
  });
  assertEquals(nextStepKind(lacking(1), inOrder), "start");
  assertEquals(nextStepKind(lacking(3), inOrder), "idle");
  assertEquals(nextStepKind(lacking(3, 1), inOrder), "start");
});

Deno.test("a member streams what it lacks from a sealed one, and seals again (R16)", () => {
  const state = applyAccepted(sealingState(), {
    type: "catch_up",
    epoch: 2,
    catchUp: { source: copy(3), target: copy(2), epoch: 1, lsn: 150 },
  });
  const at = (server: StandbyServer, upstream: LocalView["saved"]["upstream"]): AgentStep =>
    plan(state, testView(2, { server, saved: { pledge: 2, upstream } }));
  assertEquals(at(standby(), { id: 1, epoch: 1 }).kind, "cut_upstream");
  assertEquals(at(cutStandby(), null), { kind: "catch_up", epoch: 2, source: 3, follows: 1 });
  assertEquals(at(standby(), { id: 3, epoch: 2 }).kind, "idle");
  assertEquals(at(standby({ endLsn: 150, replayLsn: 150 }), { id: 3, epoch: 2 }).kind, "cut_upstream");
  assertEquals(at(cutStandby({ endLsn: 150, replayLsn: 150 }), null).kind, "idle");
  // Somebody else's.
  const other = testView(3, { server: cutStandby(), saved: { pledge: 2, upstream: null } });
  assertEquals(nextStepKind(state, other), "idle");
});

Deno.test("a target streams until it has the source's position, by epoch first (R14, R16)", () => {
  const state = applyAccepted(
    sealingState({
      grants: [grantAt(1), grantAt(2, { startLsn: 90 })],
      phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
    }),
    { type: "catch_up", epoch: 3, catchUp: { source: copy(3), target: copy(2), epoch: 2, lsn: 150 } },
  );
  const at = (server: StandbyServer, epoch: number): AgentStep["kind"] =>
    nextStepKind(state, testView(2, { server, saved: { pledge: 3, epoch, upstream: null } }));
  const step: AgentStep = { kind: "catch_up", epoch: 3, source: 3, follows: 2 };
  const before = testView(2, {
    server: cutStandby({ endLsn: 80, replayLsn: 80 }),
    saved: { pledge: 3, upstream: null },
  });
  assertEquals(plan(state, before), step);
  // Half a record that goes beyond, of the epoch before, is not what it lacks.
  const streaming = standby({ endLsn: 195, replayLsn: 90, replayDone: false });
  const upstream = { id: 3, epoch: 3 };
  const saved = { pledge: 3, epoch: 2, upstream };
  assertEquals(nextStepKind(state, testView(2, { server: streaming, saved })), "idle");
  const there = cutStandby({ endLsn: 150, replayLsn: 150 });
  assertEquals([at(there, 2), at(there, 1)], ["idle", "catch_up"]);
});

Deno.test("a member without valid data pledges and does nothing more (R11)", () => {
  for (const data of [EMPTY, UNUSABLE]) {
    const view = testView(3, { data, server: STOPPED, saved: { pledge: 2 } });
    assertEquals(nextStepKind(sealingState(), view), "idle");
  }
});

Deno.test("the old primary delays its recovery for the takeover, unless it is alone (R6, R12)", () => {
  const at = (rules: SyncRule[], phaseMs: number): AgentStep["kind"] =>
    nextStepKind(sealingState({ rules }), primaryTestView({ server: STOPPED, saved: { pledge: 2 }, phaseMs }));
  assertEquals(at([rule([copy(2), copy(3)], 1)], 100), "idle");
  assertEquals(at([rule([copy(2), copy(3)], 1)], 400), "start");
  assertEquals(at([rule([], 0)], 0), "start");
});
