// Tests the decisions of the Raft leader and the nodes' agents during an upgrade from PostgreSQL 15 to 18.
//
// Node 1 is the primary, with standbys 2 and 3, of which one must confirm each commit. The stages are:
// - preparing, and then holding client sessions, while the old version still runs;
// - paused: the servers stop, and each node links, which builds its new data directory from hard links.
//   `linkedState(...ids)` is the pause after the primary has stopped and these nodes have linked;
// - committed: the nodes swap in their new directories. Node 3 keeps the old version for a rollback, until released.
//
// One entry of the Raft log commits the upgrade, and only once the primary and enough standbys have linked (rule R44 in
// docs/internals/rules.md).

import { assert, assertEquals, assertThrows } from "@std/assert";
import { applyAccepted } from "../../tests/kits/pg/cluster/state_kit.ts";
import {
  committedUpgradeState,
  holdingState,
  linkedState,
  pausedState,
  preparingState,
  upgradeStep,
} from "../../tests/kits/pg/cluster/upgrade_kit.ts";
import { STOPPED } from "../../tests/kits/pg/policy/plan_kit.ts";
import {
  alive,
  policyInput,
  primaryServer,
  report,
  sealedReport,
  standby,
  testView,
  unheard,
  type ViewPatch,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import type { ClusterState } from "../cluster/mod.ts";
import { decide } from "./decide.ts";
import type { Observation } from "./decision.ts";
import { planUpgrade, planUpgradeWork } from "./local/plan_upgrade.ts";
import type { UpgradeView } from "./local/view.ts";
import { decideUpgrade } from "./upgrade.ts";

/** The system identifier of the upgraded database, as the linked nodes have reported it. */
const NEW_SYSTEM_ID = "8000";

/** The limit that the operator has requested for this upgrade. */
const MAX_PAUSE_MS = 60_000;

/** How long the leader waits for the last standby to link, and later for the new primary to accept clients. */
const PATIENCE_MS = 15_000;

const DOWN = unheard("gone", 10);
const ROLLED_BACK = applyAccepted(committedUpgradeState(), upgradeStep({ step: "rollback" }));

/** The leader's next step, or "wait", when the current stage has lasted `afterMs`. */
function leaderStep(
  state: ClusterState,
  { down = [], afterMs = 0 }: { down?: number[]; afterMs?: number } = {},
): string {
  const stageStartMs = 50_000;
  const nodes = [1, 2, 3].map((id) => [id, down.includes(id) ? DOWN : alive(report(id))]);
  const input = policyInput(Object.fromEntries(nodes), { phaseMs: afterMs, wallMs: stageStartMs + afterMs });
  return decideUpgrade(state, input)?.step ?? "wait";
}

Deno.test("the leader waits while the nodes prepare", () => {
  assertEquals(leaderStep(preparingState()), "wait");
});

Deno.test("the leader aborts if any node goes down before the pause", () => {
  assertEquals(leaderStep(holdingState(), { down: [3] }), "fail");
});

Deno.test("the leader waits for pg_upgrade until the pause is too long", () => {
  // No node has linked yet.
  assertEquals(leaderStep(linkedState(), { afterMs: MAX_PAUSE_MS / 2 }), "wait");
  assertEquals(leaderStep(linkedState(), { afterMs: MAX_PAUSE_MS }), "fail");
});

Deno.test("the leader aborts if the primary goes down during the pause", () => {
  assertEquals(leaderStep(linkedState(1, 2, 3), { down: [1] }), "fail");
});

Deno.test("the leader aborts if no standby is left", () => {
  assertEquals(leaderStep(linkedState(1), { down: [2, 3] }), "fail");
});

Deno.test("the leader commits once all nodes have linked", () => {
  assertEquals(leaderStep(linkedState(1, 2, 3)), "commit");
});

Deno.test("the leader waits a limited time for the last standby to link", () => {
  assertEquals(leaderStep(linkedState(1, 2)), "wait");
  assertEquals(leaderStep(linkedState(1, 2), { afterMs: PATIENCE_MS }), "commit");
});

Deno.test("the leader does not wait for a last standby that is down", () => {
  assertEquals(leaderStep(linkedState(1, 2), { down: [3] }), "commit");
});

Deno.test("the leader does not commit while the only linked standby is down", () => {
  assertEquals(leaderStep(linkedState(1, 2), { down: [2], afterMs: PATIENCE_MS }), "wait");
});

Deno.test("the leader releases the rollback node if the new primary is late to accept clients", () => {
  // The new primary admits clients only once a standby confirms a commit, so it may need node 3.
  assertEquals(leaderStep(committedUpgradeState()), "wait");
  assertEquals(leaderStep(committedUpgradeState(), { afterMs: PATIENCE_MS }), "release");
});

Deno.test("the leader releases the rollback node if the only other standby is down", () => {
  assertEquals(leaderStep(committedUpgradeState(), { down: [2] }), "release");
});

// What an agent observes of its node as the upgrade proceeds. `isStaged` means that a new data directory lies beside
// the old one, and `linked` is its system identifier once it is complete.
const OLD_FILES: UpgradeView = { major: 15, isStaged: false, linked: null, hasFormer: false };
const LINKED_FILES: UpgradeView = { ...OLD_FILES, isStaged: true, linked: NEW_SYSTEM_ID };
const LINKED = { server: STOPPED, upgrade: LINKED_FILES };
const SWAPPED = {
  server: STOPPED,
  upgrade: { ...OLD_FILES, major: 18 },
  data: { kind: "present", systemId: NEW_SYSTEM_ID, timeline: 1, shutdownLsn: 200 },
} as const;

/** An agent's next step for the upgrade, or null if the upgrade leaves it to its usual work. */
function agentStep(state: ClusterState, { node, ...patch }: ViewPatch & { node: number }): string | null {
  return planUpgrade(state, testView(node, { upgrade: OLD_FILES, ...patch }))?.kind ?? null;
}

Deno.test("the primary keeps running until the pause", () => {
  assertEquals(agentStep(preparingState(), { node: 1, server: primaryServer() }), null);
  assertEquals(agentStep(pausedState(), { node: 1, server: primaryServer() }), "stop");
});

Deno.test("the primary runs pg_upgrade once it has stopped", () => {
  assertEquals(agentStep(pausedState(), { node: 1, server: STOPPED }), "upgrade_work");
});

Deno.test("a standby stops only after it has replayed past the primary's shutdown checkpoint at LSN 100", () => {
  assertEquals(agentStep(linkedState(), { node: 2, server: standby({ replayLsn: 100 }) }), "idle");
  assertEquals(agentStep(linkedState(), { node: 2, server: standby({ replayLsn: 160 }) }), "stop");
});

Deno.test("a stopped standby links only after the primary has", () => {
  assertEquals(agentStep(linkedState(), { node: 2, server: STOPPED }), "idle");
  assertEquals(agentStep(linkedState(1), { node: 2, server: STOPPED }), "upgrade_work");
});

Deno.test("a standby reports once that it has linked", () => {
  // "propose" adds that to the cluster's state.
  assertEquals(agentStep(linkedState(1), { node: 2, ...LINKED }), "propose");
  assertEquals(agentStep(linkedState(1, 2), { node: 2, ...LINKED }), "idle");
});

Deno.test("a node swaps in its new directory after the commit, once its server has stopped", () => {
  assertEquals(agentStep(committedUpgradeState(), { node: 2, ...LINKED, server: standby() }), "stop");
  assertEquals(agentStep(committedUpgradeState(), { node: 2, ...LINKED }), "swap");
});

Deno.test("a node returns to its usual work after the swap", () => {
  assertEquals(agentStep(committedUpgradeState(), { node: 2, ...SWAPPED }), null);
});

Deno.test("the rollback node stays stopped on the old version after the commit", () => {
  assertEquals(agentStep(committedUpgradeState(), { node: 3, ...LINKED }), "idle");
});

Deno.test("a node that missed the commit switches to the new binaries, in order to clone", () => {
  // Node 3 has linked, but had not reported that before the commit.
  const state = applyAccepted(linkedState(1, 2), upgradeStep({ step: "commit" }));

  assertEquals(agentStep(state, { node: 3, ...LINKED }), "use_programs");
});

Deno.test("an upgraded node moves its data aside after a rollback", () => {
  assertEquals(agentStep(ROLLED_BACK, { node: 1, ...SWAPPED }), "move_aside");
});

Deno.test("the rollback node returns to its usual work after a rollback", () => {
  assertEquals(agentStep(ROLLED_BACK, { node: 3, ...LINKED }), null);
});

Deno.test("a new directory is kept while it may be needed", () => {
  assertEquals(planUpgradeWork(linkedState(1, 2), testView(2, LINKED)), null);
  assertEquals(planUpgradeWork(committedUpgradeState(), testView(2, LINKED)), null);
  assertEquals(planUpgradeWork(committedUpgradeState(), testView(3, LINKED)), null);
});

Deno.test("a new directory is removed after the upgrade is aborted", () => {
  const aborted = applyAccepted(linkedState(1, 2), upgradeStep({ step: "fail", why: { kind: "cancelled" } }));

  assertEquals(planUpgradeWork(aborted, testView(2, LINKED)), { kind: "upgrade_work", work: "discard" });
});

/** A node that reports its final LSN for the change of primary that the rollback starts, which is the fourth epoch. */
function readyForRollback(id: number, { lsn }: { lsn: number }): Observation {
  return alive(sealedReport(id, lsn, { pledge: 4, sealed: 4 }));
}

Deno.test("no upgraded node becomes the primary after a rollback", () => {
  // Node 2 is upgraded, and node 3, the only one with the old version, is down.
  const { command } = decide(ROLLED_BACK, policyInput({ 2: readyForRollback(2, { lsn: 50 }), 3: DOWN }));

  assertEquals(command, null);
});

Deno.test("the rollback node becomes the primary despite less WAL, with the possible loss recorded", () => {
  const nodes = { 2: readyForRollback(2, { lsn: 300 }), 3: readyForRollback(3, { lsn: 160 }) };

  const { command } = decide(ROLLED_BACK, policyInput(nodes));

  assert(command?.type === "grant");
  assertEquals(command.winner.id, 3);
  assertEquals(command.possibleLoss, { kind: "rollback" });
});

// R52: a read replica never becomes the primary.
Deno.test("the rollback node cannot become a read replica", () => {
  const demotion = { type: "demote", id: 3, remaining: [1, 2] } as const;

  assertThrows(() => applyAccepted(committedUpgradeState(), demotion), Error, "rolling back");
});
