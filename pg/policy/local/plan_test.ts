// Tests the steps by which agents create, adopt or first clone the database.
//
// `testView(id, patch)` is what the agent of a standby observes locally, and `cutStandby()` is a standby without an
// upstream. The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of
// docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { bootstrapCommand } from "../../../tests/kits/pg/cluster/command_kit.ts";
import {
  applyAccepted,
  grantedState,
  member,
  membersById,
  openState,
  sealingState,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import { EMPTY, nextStepKind, runPlan, STOPPED, UNUSABLE } from "../../../tests/kits/pg/policy/plan_kit.ts";
import {
  cutStandby,
  loginsOf,
  primaryServer,
  testView,
  type ViewPatch,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import { type ClusterPhase, type ClusterState, EMPTY_STATE } from "../../cluster/mod.ts";
import { nextStep } from "./plan.ts";
import type { AgentStep } from "./steps.ts";
import type { LocalView } from "./view.ts";

function bootstrapping(bootstrapNode: number, attempt = 1): ClusterState {
  const phase: ClusterPhase = { kind: "bootstrapping", bootstrapNode, attempt };
  return { ...EMPTY_STATE, members: membersById(member(1), member(2)), phase };
}

Deno.test("the bootstrap node creates and announces the database, and the others wait (R34)", () => {
  const stepOf = (id: number, patch: ViewPatch = {}): AgentStep =>
    nextStep(
      bootstrapping(1, 3),
      testView(id, {
        data: EMPTY,
        server: STOPPED,
        ...patch,
        saved: { incarnation: null, upstream: null, ...patch.saved },
      }),
    );
  const created = { kind: "present", systemId: "9", timeline: 1, shutdownLsn: 1 } as const;

  assertEquals(stepOf(1), { kind: "initialize", attempt: 3 });
  assertEquals(stepOf(2).kind, "idle");
  assertEquals(stepOf(1, { job: { kind: "initialize", epoch: 0 } }).kind, "idle");

  // A database that it created in an earlier attempt is announced too.
  const createdEarlier = { data: created, saved: { bootstrapAttempt: 1, incarnation: 10 } };
  assertEquals(stepOf(1, createdEarlier), { kind: "announce_bootstrap", attempt: 3 });
  assertEquals(stepOf(1, { data: created }).kind, "idle");
  assertEquals(stepOf(1, { data: UNUSABLE }).kind, "idle");
  assertEquals(nextStepKind(EMPTY_STATE, testView(1)), "idle");
});

Deno.test("an interrupted adoption resumes, and never moves the database aside (R34)", () => {
  const data = { kind: "present", systemId: "9", timeline: 4, shutdownLsn: 1 } as const;
  const view = (id: number, patch: ViewPatch = {}): LocalView =>
    testView(id, {
      data,
      adopts: true,
      server: STOPPED,
      ...patch,
      saved: { incarnation: null, upstream: null, pledge: 0, ...patch.saved },
    });
  const stepOf = (id: number, patch: ViewPatch = {}): AgentStep => nextStep(bootstrapping(1, 3), view(id, patch));

  assertEquals(stepOf(1), { kind: "adopt", attempt: 3 });
  assertEquals(stepOf(2).kind, "idle");
  assertEquals(stepOf(1, { saved: { adopted: "9" } }).kind, "adopt");

  const done = { saved: { adopted: "9", incarnation: 10 } };
  assertEquals(stepOf(1, done), { kind: "announce_bootstrap", attempt: 3 });
  assertEquals(stepOf(1, { ...done, adopts: false }).kind, "idle");
  // Another database has become the cluster's.
  assertEquals(nextStepKind(openState(), view(3, done)), "idle");
});

Deno.test("a bootstrap node does not open before it has synchronous standbys (R6, R34)", () => {
  const state = applyAccepted(bootstrapping(1), bootstrapCommand(1, 1));
  const view = testView(1, {
    data: { kind: "present", systemId: "7000", timeline: 1, shutdownLsn: 1 },
    server: STOPPED,
    slots: [],
    logins: loginsOf([]),
    saved: { pledge: 0, bootstrapAttempt: 1, upstream: null },
  });
  const { kinds, state: end } = runPlan(state, view);

  assertEquals(end.phase.kind, "granted");
  assertEquals(kinds, ["start", "set_slots", "set_rule", "promote", "announce_promotion", "set_logins"]);
});

Deno.test("a node moves aside the database of its own superseded bootstrap, but never touches a foreign one (R34)", () => {
  const foreign = { kind: "present", systemId: "9", timeline: 1, shutdownLsn: 1 } as const;
  for (const state of [openState(), sealingState(), grantedState()]) {
    const stepOf = (bootstrapAttempt: number, server: LocalView["server"]): AgentStep["kind"] =>
      nextStepKind(state, testView(3, { data: foreign, server, saved: { pledge: 2, bootstrapAttempt } }));
    assertEquals(stepOf(1, STOPPED), "move_aside");
    assertEquals(stepOf(1, cutStandby()), "stop");
    assertEquals(stepOf(0, STOPPED), "idle");
    assertEquals(stepOf(0, primaryServer()), "idle");
  }
});

Deno.test("an empty member switches to the binaries of the primary's major version before it clones", () => {
  const open = openState();
  const state = { ...open, members: new Map([...open.members].map(([id, one]) => [id, { ...one, version: "18.6" }])) };
  const switches = (major: number, patch: ViewPatch): boolean => {
    const upgrade = { major, linked: null, isStaged: false, hasFormer: false };
    return nextStep(state, { ...testView(2, { server: STOPPED, ...patch }), upgrade }).kind === "use_programs";
  };

  assertEquals(switches(17, { data: EMPTY }), true);
  assertEquals(switches(18, { data: EMPTY }), false, "it has that version already");
  assertEquals(switches(17, {}), false, "it has data");
});
