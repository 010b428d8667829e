// Tests the steps by which agents create the cluster's database, or adopt an existing one.
//
// The cluster appoints one bootstrap node to do that, in numbered attempts. A view is what a node's agent observes
// locally. Its `saved` state has the incarnation (the ID of a complete data directory), the attempt in which the node
// created a database, and the system identifier of one that it began to adopt.
//
// A cluster is bootstrapped only once, and a node that loses the race moves its own database aside (rule R34 in
// docs/internals/rules.md).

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
import { type ClusterState, EMPTY_STATE } from "../../cluster/mod.ts";
import { nextStep } from "./plan.ts";
import type { LocalView } from "./view.ts";

/** A database with another system identifier than that of the test kit's running cluster, which is "7000". */
const DATABASE = { kind: "present", systemId: "9", timeline: 1, shutdownLsn: 1 } as const;

/** Node 1 is the bootstrap node. */
function bootstrapping({ attempt }: { attempt: number }): ClusterState {
  const members = membersById(member(1), member(2));
  return { ...EMPTY_STATE, members, phase: { kind: "bootstrapping", bootstrapNode: 1, attempt } };
}

const THIRD_ATTEMPT = bootstrapping({ attempt: 3 });

/** A new node. By default its data directory is empty. */
function newNode(id: number, patch: ViewPatch = {}): LocalView {
  const saved = { incarnation: null, upstream: null, ...patch.saved };
  return testView(id, { data: EMPTY, server: STOPPED, ...patch, saved });
}

/** A new node that was told to adopt the database in its data directory. */
function adoptingNode(id: number, patch: ViewPatch = {}): LocalView {
  const data = { ...DATABASE, timeline: 4 };
  return newNode(id, { data, adopts: true, ...patch, saved: { pledge: 0, ...patch.saved } });
}

/** An adoption is complete once the data directory has an incarnation. Its value is arbitrary. */
const ADOPTION_DONE = { saved: { adopted: DATABASE.systemId, incarnation: 10 } };

Deno.test("a node waits until a bootstrap node is appointed", () => {
  assertEquals(nextStepKind(EMPTY_STATE, testView(1)), "idle");
});

Deno.test("only the bootstrap node creates a database", () => {
  assertEquals(nextStep(THIRD_ATTEMPT, newNode(1)), { kind: "initialize", attempt: 3 });
  assertEquals(nextStepKind(THIRD_ATTEMPT, newNode(2)), "idle");
});

Deno.test("the bootstrap node waits while initdb runs", () => {
  assertEquals(nextStepKind(THIRD_ATTEMPT, newNode(1, { job: { kind: "initialize", epoch: 0 } })), "idle");
});

Deno.test("the bootstrap node announces a database that it created in an earlier attempt", () => {
  const view = newNode(1, { data: DATABASE, saved: { bootstrapAttempt: 1, incarnation: 10 } });

  assertEquals(nextStep(THIRD_ATTEMPT, view), { kind: "announce_bootstrap", attempt: 3 });
});

Deno.test("the bootstrap node does not touch files that it did not create", () => {
  assertEquals(nextStepKind(THIRD_ATTEMPT, newNode(1, { data: DATABASE })), "idle");
  assertEquals(nextStepKind(THIRD_ATTEMPT, newNode(1, { data: UNUSABLE })), "idle");
});

Deno.test("only the bootstrap node adopts its database", () => {
  assertEquals(nextStep(THIRD_ATTEMPT, adoptingNode(1)), { kind: "adopt", attempt: 3 });
  assertEquals(nextStepKind(THIRD_ATTEMPT, adoptingNode(2)), "idle");
});

Deno.test("an interrupted adoption resumes", () => {
  assertEquals(nextStepKind(THIRD_ATTEMPT, adoptingNode(1, { saved: { adopted: DATABASE.systemId } })), "adopt");
});

Deno.test("a completed adoption is announced", () => {
  assertEquals(nextStep(THIRD_ATTEMPT, adoptingNode(1, ADOPTION_DONE)), { kind: "announce_bootstrap", attempt: 3 });
});

Deno.test("an adopted database is left alone if the node restarts without the request to adopt it", () => {
  assertEquals(nextStepKind(THIRD_ATTEMPT, adoptingNode(1, { ...ADOPTION_DONE, adopts: false })), "idle");
});

Deno.test("an adopted database is left alone if another one has become the cluster's", () => {
  assertEquals(nextStepKind(openState(), adoptingNode(3, ADOPTION_DONE)), "idle");
});

Deno.test("the bootstrap node promotes, but admits no client before it has synchronous standbys", () => {
  // With two nodes, each commit needs one standby (R6), and node 2 has no data yet.
  const bootstrapNode = 1;
  const attempt = 1;
  const announced = applyAccepted(bootstrapping({ attempt }), bootstrapCommand(bootstrapNode, attempt));
  const view = testView(1, {
    data: { kind: "present", systemId: "7000", timeline: 1, shutdownLsn: 1 },
    server: STOPPED,
    slots: [],
    logins: loginsOf([]),
    saved: { pledge: 0, bootstrapAttempt: 1, upstream: null },
  });

  const { kinds, state } = runPlan(announced, view);

  assertEquals(kinds, ["start", "set_slots", "set_rule", "promote", "announce_promotion", "set_logins"]);
  assertEquals(state.phase.kind, "granted", "the phase after it, `open`, admits clients");
});

/** A cluster that has its database: in normal operation, and in the two phases of a failover. */
const RUNNING_STATES = [openState(), sealingState(), grantedState()];

Deno.test("a node moves aside the database of its own superseded bootstrap, once it has stopped it", () => {
  const created = { data: DATABASE, saved: { pledge: 2, bootstrapAttempt: 1 } };

  for (const state of RUNNING_STATES) {
    assertEquals(nextStepKind(state, testView(3, { ...created, server: cutStandby() })), "stop");
    assertEquals(nextStepKind(state, testView(3, { ...created, server: STOPPED })), "move_aside");
  }
});

Deno.test("a node never touches another cluster's database that it did not create", () => {
  // A `bootstrapAttempt` of 0 means that the node has never created a database.
  const foreign = { data: DATABASE, saved: { pledge: 2, bootstrapAttempt: 0 } };

  for (const state of RUNNING_STATES) {
    assertEquals(nextStepKind(state, testView(3, { ...foreign, server: STOPPED })), "idle");
    assertEquals(nextStepKind(state, testView(3, { ...foreign, server: primaryServer() })), "idle");
  }
});

/** Whether a stopped node that uses the binaries of version `major` switches to those of its cluster, version 18. */
function switchesBinaries({ major, ...patch }: ViewPatch & { major: number }): boolean {
  const state = openState({ members: membersById(...[1, 2, 3].map((id) => member(id, { version: "18.6" }))) });
  const upgrade = { major, linked: null, isStaged: false, hasFormer: false };
  return nextStepKind(state, testView(2, { server: STOPPED, upgrade, ...patch })) === "use_programs";
}

Deno.test("an empty node switches binaries before it clones only if the primary has another major version", () => {
  assertEquals(switchesBinaries({ major: 17, data: EMPTY }), true);
  assertEquals(switchesBinaries({ major: 18, data: EMPTY }), false);
});

Deno.test("a node that has data keeps its binaries", () => {
  assertEquals(switchesBinaries({ major: 17 }), false);
});
