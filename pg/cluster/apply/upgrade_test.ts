// Tests the Raft commands of a major upgrade of three nodes (R44). Node 1 is the primary. The stages are:
//
// 1. "preparing": each node checks the new version, and may rehearse the upgrade.
// 2. "holding": the primary is about to stop.
// 3. "paused": it has stopped. Each node "links" a new data directory; `linkedState(...ids)` lists those that have.
// 4. "committed": the new database is in use. Node 3 is kept on the old version for a rollback, until its "release".
//
// The cluster's phase is "open" while a primary serves clients, and "sealing" while there is none. `applyRefused()`
// asserts that a command is refused, and `assertWording()` compares the reason with its snapshot.

import { assertEquals } from "@std/assert";
import { attemptCommand } from "../../../tests/kits/pg/cluster/command_kit.ts";
import {
  applyAccepted,
  applyRefused,
  grantCommand,
  member,
  membersById,
  openState,
  sealingState,
} from "../../../tests/kits/pg/cluster/state_kit.ts";
import {
  beginUpgrade,
  committedUpgradeState,
  holdingState,
  linkedState,
  linkedStep,
  pausedState,
  preparingState,
  upgradeStep,
} from "../../../tests/kits/pg/cluster/upgrade_kit.ts";
import { wordingOf } from "../../../tests/wording/mod.ts";
import type { ClusterCommand } from "../commands.ts";
import { type ClusterState, dataDirIdOf } from "../state.ts";

const assertWording = wordingOf(import.meta.url);

const OLD_SYSTEM_ID = "7000";
const NEW_SYSTEM_ID = "8000";

const COMMIT = upgradeStep({ step: "commit" });
const CANCEL = upgradeStep({ step: "fail", why: { kind: "cancelled" } });
const RELEASE = upgradeStep({ step: "release" });
const ROLLBACK = upgradeStep({ step: "rollback" });

/** A node's report that it is ready for PostgreSQL 18. */
function prepared(id: number, details: { hasChecksums?: boolean; rehearsalMs?: number }): ClusterCommand {
  return upgradeStep({ step: "prepared", id, major: 18, rehearsalMs: null, notes: [], ...details });
}

function progressOf({ upgrade, phase }: ClusterState): { stage: string | undefined; phase: string } {
  return { stage: upgrade?.stage, phase: phase.kind };
}

/** The nodes whose data directories belong to the cluster's database. */
function nodesWithData(state: ClusterState): number[] {
  return [1, 2, 3].filter((id) => dataDirIdOf(state, id));
}

function assertFailedWithoutChanges(before: ClusterState, after: ClusterState): void {
  assertEquals(after.upgrade?.stage, "failed");
  assertEquals(after.systemId, OLD_SYSTEM_ID);
  assertEquals(after.rules, before.rules);
}

Deno.test("the primary serves clients until the upgrade's pause (R44)", () => {
  assertEquals(progressOf(preparingState()), { stage: "preparing", phase: "open" });
  assertEquals(progressOf(holdingState()), { stage: "holding", phase: "open" });
  assertEquals(progressOf(pausedState()), { stage: "paused", phase: "sealing" });
  assertEquals(progressOf(linkedState(1, 2, 3)), { stage: "paused", phase: "sealing" });
  assertEquals(progressOf(committedUpgradeState()), { stage: "committed", phase: "sealing" });
});

Deno.test("only the commit of an upgrade changes the system identifier (R44)", () => {
  for (const state of [preparingState(), holdingState(), pausedState(), linkedState(1, 2, 3)]) {
    assertEquals(state.systemId, OLD_SYSTEM_ID);
  }
  assertEquals(committedUpgradeState().systemId, NEW_SYSTEM_ID);
});

const REFUSALS: { name: string; state: ClusterState; command: ClusterCommand }[] = [
  { name: "begin during a failover", state: sealingState(), command: beginUpgrade() },
  { name: "begin while failover is paused", state: openState({ paused: true }), command: beginUpgrade() },
  {
    name: "keep the only standby on the old version",
    state: openState({ members: membersById(member(1), member(2)) }),
    command: beginUpgrade({ keepsOld: true }),
  },
  { name: "begin twice", state: preparingState(), command: beginUpgrade() },
  { name: "begin before the last one is finished", state: committedUpgradeState(), command: beginUpgrade() },
  { name: "commit before the pause", state: preparingState(), command: COMMIT },
  { name: "link before the primary's end of WAL is recorded", state: pausedState(), command: linkedStep(1) },
  { name: "be interrupted by a promotion during the pause", state: pausedState(), command: grantCommand() },
  { name: "link a standby before the primary", state: linkedState(), command: linkedStep(2) },
  { name: "commit before the primary has linked", state: linkedState(), command: COMMIT },
  { name: "commit before a standby has linked", state: linkedState(1), command: COMMIT },
  {
    name: "link an unregistered data directory",
    state: linkedState(1),
    command: upgradeStep({ step: "linked", copy: { id: 2, incarnation: 99 }, systemId: NEW_SYSTEM_ID }),
  },
  { name: "finish before the commit", state: linkedState(1, 2), command: upgradeStep({ step: "finish" }) },
  { name: "be cancelled after the commit", state: committedUpgradeState(), command: CANCEL },
  { name: "roll back after the release", state: applyAccepted(committedUpgradeState(), RELEASE), command: ROLLBACK },
];

for (const { name, state, command } of REFUSALS) {
  Deno.test(`an upgrade cannot ${name} (R44)`, async (t) => {
    await assertWording(t, applyRefused(state, command));
  });
}

Deno.test("an upgrade fails if the nodes disagree on data checksums (R44)", () => {
  const state = applyAccepted(
    preparingState(),
    prepared(1, { hasChecksums: true }),
    prepared(2, { hasChecksums: false }),
  );

  assertEquals(state.upgrade?.stage, "failed");
});

Deno.test("cancelling an upgrade before its pause leaves the primary running (R44)", () => {
  for (const before of [preparingState(), holdingState()]) {
    const after = applyAccepted(before, CANCEL);

    assertFailedWithoutChanges(before, after);
    assertEquals(after.phase, openState().phase);
  }
});

Deno.test("a failover before the pause aborts the upgrade (R44)", () => {
  const before = holdingState();

  const after = applyAccepted(before, attemptCommand());

  assertFailedWithoutChanges(before, after);
  assertEquals(after.phase, sealingState().phase);
});

Deno.test("cancelling an upgrade during its pause restarts the primary on the old version (R44)", () => {
  const before = linkedState(1, 2, 3);

  const after = applyAccepted(before, CANCEL);

  assertFailedWithoutChanges(before, after);
  assertEquals(after.phase, { kind: "sealing", epoch: 3, attempt: { kind: "restart", target: 1 }, catchUp: null });
});

Deno.test("the commit leaves out a node that has not linked (R44)", () => {
  const state = applyAccepted(linkedState(1, 3), COMMIT);

  assertEquals(state.systemId, NEW_SYSTEM_ID);
  assertEquals(nodesWithData(state), [1, 3]);
});

Deno.test("the commit keeps one standby on the old version if all nodes have linked (R44)", () => {
  const state = applyAccepted(linkedState(1, 2, 3), COMMIT);

  assertEquals(state.systemId, NEW_SYSTEM_ID);
  assertEquals(nodesWithData(state), [1, 2]);
});

Deno.test("the release adds the kept standby to the new database (R44)", () => {
  const state = applyAccepted(committedUpgradeState(), RELEASE);

  assertEquals(state.systemId, NEW_SYSTEM_ID);
  assertEquals(nodesWithData(state), [1, 2, 3]);
});

Deno.test("a rollback returns to the old database, which only the kept standby has (R44)", () => {
  const state = applyAccepted(committedUpgradeState(), ROLLBACK);

  assertEquals(state.systemId, OLD_SYSTEM_ID);
  assertEquals(nodesWithData(state), [3]);
});

Deno.test("a rollback targets the running major version, even if the nodes still report an older one (R44)", () => {
  const justUpgraded = openState({ programs: { major: 17, binDir: null } });

  const state = applyAccepted(justUpgraded, beginUpgrade());

  assertEquals(state.upgrade?.formerMajor, 17);
});

/** The pause is expected to take longer than the rehearsal. A rehearsal of 2 s just fits into this limit. */
const BEGIN_WITH_SHORT_PAUSE = beginUpgrade({ maxPauseMs: 3000 });

Deno.test("an upgrade proceeds if its rehearsal fits into the allowed pause (R44)", () => {
  const reports = [1, 2, 3].map((id) => prepared(id, { rehearsalMs: 2000 }));

  const state = applyAccepted(openState(), BEGIN_WITH_SHORT_PAUSE, ...reports);

  assertEquals(state.upgrade?.stage, "holding");
});

Deno.test("an upgrade fails without a pause if its rehearsal took too long (R44)", () => {
  const reports = [1, 2, 3].map((id) => prepared(id, { rehearsalMs: 2100 }));

  const state = applyAccepted(openState(), BEGIN_WITH_SHORT_PAUSE, ...reports);

  assertEquals(state.upgrade?.stage, "failed");
  assertEquals(state.phase, openState().phase);
});
