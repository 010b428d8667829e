// Tests the steps by which an agent seals its node: it stops WAL from arriving, so that the node's position is final.
//
// An epoch is the term of one primary. Node 1 was that of epoch 1, and `sealingState()` is the failover to epoch 2. A
// pledge is a node's saved promise to follow no older epoch. A view is what an agent observes locally: by default a
// standby that streams from node 1. `cutStandby()` is a standby whose WAL receiver is stopped. `phaseMs` is the time
// since the failover or switchover began.
//
// Every node seals in a failover (rule R11 in docs/internals/rules.md). It pledges, disconnects, and only then reports
// its position (R12), because a streaming standby could confirm further commits (T13).

import { assert, assertEquals } from "@std/assert";
import { applyAccepted, copy, grantAt, rule, sealingState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { EMPTY, nextStepKind, STOPPED, UNUSABLE } from "../../../tests/kits/pg/policy/plan_kit.ts";
import {
  cutStandby,
  patchView,
  primaryServer,
  primaryTestView,
  standby,
  testView,
  type ViewPatch,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import type { ClusterState } from "../../cluster/mod.ts";
import { nextStep } from "./plan.ts";
import { isSealed } from "./plan_sealing.ts";
import type { LocalView } from "./view.ts";

const HUNG = { kind: "hung", detail: "" } as const;
const CLONING = { job: { kind: "clone", epoch: 1 } } as const;

/** A switchover to node 2. */
const SWITCHOVER = sealingState({
  phase: { kind: "sealing", epoch: 2, attempt: { kind: "planned", target: 2 }, catchUp: null },
});

/** Node 2 after its pledge. */
function standbyView(patch: ViewPatch = {}): LocalView {
  return testView(2, { ...patch, saved: { pledge: 2, ...patch.saved } });
}

/** Node 1 after its pledge. */
function oldPrimaryView(patch: ViewPatch = {}): LocalView {
  return primaryTestView({ ...patch, saved: { pledge: 2 } });
}

/** Asserts that the next step stops the server, and returns its shutdown mode. */
function stopMode(state: ClusterState, view: LocalView): string {
  const step = nextStep(state, view);
  assert(step.kind === "stop");
  return step.mode;
}

/** Node 1 after a clean shutdown. Starting it as a standby would empty its unlogged tables. */
const CLEANLY_STOPPED = oldPrimaryView({
  server: STOPPED,
  data: { kind: "present", systemId: "7000", timeline: 2, shutdownLsn: 100 },
});

Deno.test("a standby pledges and disconnects in one step", () => {
  assertEquals(nextStep(sealingState(), testView(2)), { kind: "cut_upstream", pledge: 2 });
});

const PLEDGING_NODES: Record<string, LocalView> = {
  "a standby whose last step has failed": testView(2, { failedSteps: 1 }),
  "the primary": primaryTestView(),
  "a node without data": testView(3, { data: EMPTY, server: STOPPED, saved: { incarnation: null } }),
  "a node that is cloning": testView(3, CLONING),
  "a node whose server hangs": testView(3, { server: HUNG }),
};

for (const [node, view] of Object.entries(PLEDGING_NODES)) {
  Deno.test(`${node} pledges before any other step`, () => {
    assertEquals(nextStep(sealingState(), view), { kind: "pledge", epoch: 2 });
  });
}

Deno.test("a node that is cloning does nothing after its pledge", () => {
  assertEquals(nextStepKind(sealingState(), testView(3, { ...CLONING, saved: { pledge: 2 } })), "idle");
});

Deno.test("a node without valid data does nothing after its pledge", () => {
  for (const data of [EMPTY, UNUSABLE]) {
    const view = testView(3, { data, server: STOPPED, saved: { pledge: 2 } });
    assertEquals(nextStepKind(sealingState(), view), "idle");
  }
});

Deno.test("a standby disconnects while it has a WAL receiver or a saved upstream", () => {
  // A streaming standby has both. The second case has only the saved upstream, and the third only the receiver.
  assertEquals(nextStepKind(sealingState(), standbyView()), "cut_upstream");
  assertEquals(nextStepKind(sealingState(), standbyView({ server: cutStandby() })), "cut_upstream");
  assertEquals(nextStepKind(sealingState(), standbyView({ saved: { upstream: null } })), "cut_upstream");
});

Deno.test("a disconnected standby has nothing left to do", () => {
  const view = standbyView({ server: cutStandby(), saved: { upstream: null } });

  assertEquals(nextStepKind(sealingState(), view), "idle");
});

Deno.test("a starting server is stopped only if it has an upstream, from which it may already stream", () => {
  const server = { kind: "starting" } as const;

  assertEquals(nextStepKind(sealingState(), standbyView({ server })), "stop");
  assertEquals(nextStepKind(sealingState(), standbyView({ server, saved: { upstream: null } })), "idle");
});

Deno.test("a failover stops the old primary in immediate mode", () => {
  const step = nextStep(sealingState(), oldPrimaryView({ server: primaryServer() }));

  assertEquals(step, { kind: "stop", mode: "immediate", why: "A primary change is starting" });
});

// R23: a busy backend can outlive its postmaster.
Deno.test("a failover stops a hung primary, or the children of a dead one, in immediate mode", () => {
  for (const server of [HUNG, { kind: "leftovers" }] as const) {
    assertEquals(stopMode(sealingState(), oldPrimaryView({ server })), "immediate");
  }
});

Deno.test("a failover restarts the old primary as a standby", () => {
  assertEquals(nextStep(sealingState(), oldPrimaryView({ server: STOPPED })), { kind: "start" });
  assertEquals(nextStepKind(sealingState(), oldPrimaryView({ server: cutStandby() })), "idle");
});

Deno.test("the old primary delays its recovery by 300 ms, to leave the CPU to the takeover", () => {
  assertEquals(nextStepKind(sealingState(), oldPrimaryView({ server: STOPPED, phaseMs: 100 })), "idle");
  assertEquals(nextStepKind(sealingState(), oldPrimaryView({ server: STOPPED, phaseMs: 400 })), "start");
});

// R6: it committed alone, so no failover can finish without it.
Deno.test("the old primary recovers at once if it had no synchronous standby", () => {
  const state = sealingState({ rules: [rule([], 0)] });

  assertEquals(nextStepKind(state, oldPrimaryView({ server: STOPPED, phaseMs: 0 })), "start");
});

// R32, T25: a clean shutdown sends its last checkpoint only to the standbys that are still connected.
Deno.test("a switchover gives the primary 5 s to shut down cleanly", () => {
  assertEquals(stopMode(SWITCHOVER, oldPrimaryView({ phaseMs: 4999 })), "fast");
  assertEquals(stopMode(SWITCHOVER, oldPrimaryView({ phaseMs: 5000 })), "immediate");
});

Deno.test("a switchover restarts an old primary that did not shut down cleanly", () => {
  // 400 ms is past the delay of 300 ms before a start.
  assertEquals(nextStepKind(SWITCHOVER, oldPrimaryView({ server: STOPPED, phaseMs: 400 })), "start");
});

Deno.test("a cleanly stopped primary stays stopped in a switchover, but not in a failover", () => {
  assertEquals(nextStepKind(SWITCHOVER, CLEANLY_STOPPED), "idle");
  assertEquals(nextStepKind(sealingState(), CLEANLY_STOPPED), "start");
});

Deno.test("a standby keeps streaming for 5 s of a switchover, to receive the shutdown checkpoint", () => {
  assertEquals(nextStepKind(SWITCHOVER, standbyView({ phaseMs: 4999 })), "idle");
  assertEquals(nextStepKind(SWITCHOVER, standbyView({ phaseMs: 5000 })), "cut_upstream");
});

Deno.test("a standby disconnects at once in a switchover if its stream has ended", () => {
  const view = standbyView({ phaseMs: 0, server: standby({ streaming: false }) });

  assertEquals(nextStepKind(SWITCHOVER, view), "cut_upstream");
});

// In a catch-up (R16), the target fetches the WAL that it lacks from the source. `copy(id)` is a node's data directory.

function switchoverWithCatchUp({ source, target }: { source: number; target: number }): ClusterState {
  const catchUp = { source: copy(source), target: copy(target), epoch: 1, lsn: 100 };
  return applyAccepted(SWITCHOVER, { type: "catch_up", epoch: 2, catchUp });
}

Deno.test("a cleanly stopped primary starts for a catch-up only if it is the target", () => {
  assertEquals(nextStepKind(switchoverWithCatchUp({ source: 1, target: 2 }), CLEANLY_STOPPED), "idle");
  assertEquals(nextStepKind(switchoverWithCatchUp({ source: 3, target: 2 }), CLEANLY_STOPPED), "idle");
  assertEquals(nextStepKind(switchoverWithCatchUp({ source: 3, target: 1 }), CLEANLY_STOPPED), "start");
});

/** Node 2 must fetch WAL from node 3, up to LSN 150 of epoch 2. */
const CATCH_UP = { source: copy(3), target: copy(2), epoch: 2, lsn: 150 };

/** A failover to epoch 3, in which node 2 must catch up. Epoch 2 forked from epoch 1 at LSN 90. */
const CATCHING_UP = applyAccepted(
  sealingState({
    grants: [grantAt(1), grantAt(2, { startLsn: 90 })],
    phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
  }),
  { type: "catch_up", epoch: 3, catchUp: CATCH_UP },
);

/** A disconnected standby in that failover. By default it is node 2, with WAL of epoch 1. */
function viewAt({ lsn, id = 2, epoch = 1 }: { lsn: number; id?: number; epoch?: number }): LocalView {
  const server = cutStandby({ endLsn: lsn, replayLsn: lsn });
  return testView(id, { server, saved: { pledge: 3, upstream: null, epoch } });
}

Deno.test("the target of a catch-up first disconnects from its old upstream", () => {
  const view = testView(2, { server: standby(), saved: { pledge: 3, upstream: { id: 1, epoch: 1 } } });

  assertEquals(nextStepKind(CATCHING_UP, view), "cut_upstream");
});

Deno.test("a catch-up starts at the end of the target's WAL", () => {
  const step = nextStep(CATCHING_UP, viewAt({ lsn: 80 }));

  assertEquals(step, { kind: "catch_up", epoch: 3, catchUp: CATCH_UP, fromLsn: 80 });
});

Deno.test("a catch-up continues after what it has fetched, even if that ends inside a record", () => {
  const step = nextStep(CATCHING_UP, patchView(viewAt({ lsn: 80 }), { caughtUpLsn: 120 }));

  assertEquals(step, { kind: "catch_up", epoch: 3, catchUp: CATCH_UP, fromLsn: 120 });
});

// R14: a position is an epoch and an LSN.
Deno.test("the target of a catch-up is sealed only once it has the source's WAL", () => {
  assertEquals(isSealed(CATCHING_UP, viewAt({ lsn: 80 })), false);
  assertEquals(isSealed(CATCHING_UP, viewAt({ lsn: 150, epoch: 2 })), true);
});

Deno.test("a target whose WAL goes beyond the fork can't catch up, and stays sealed", () => {
  // Its WAL of epoch 1 ends at LSN 100, and the fork is at 90.
  assertEquals(isSealed(CATCHING_UP, viewAt({ lsn: 100 })), true);
});

Deno.test("a node that is not the target of a catch-up stays sealed", () => {
  assertEquals(isSealed(CATCHING_UP, viewAt({ id: 3, lsn: 80 })), true);
});
