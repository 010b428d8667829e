// Tests the Raft commands of a major upgrade of three nodes. One of them commits it, and no client reaches the new
// version before that (rule R44 in docs/internals/rules.md). Node 1 is the primary. Each stage has a fixture:
//
// 1. "preparing": each node checks the new version, and may rehearse the upgrade.
// 2. "holding": the primary is about to stop.
// 3. "paused": it has stopped. Each node "links" a new data directory; `linkedState(...ids)` lists those that have.
// 4. "committed": the new database is in use. Node 3 is kept on the old version for a rollback, until its "release".
//
// The cluster's phase is "open" while a primary serves clients, and "sealing" while there is none. `applyRefused()`
// asserts that a command is refused, and `assertWording()` compares the reason with its snapshot.

import { assertEquals, assertStringIncludes } from "@std/assert";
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

/** The system identifiers that the fixtures give the database before and after the upgrade. */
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

Deno.test("the primary serves clients until the upgrade's pause", () => {
  assertEquals(progressOf(preparingState()), { stage: "preparing", phase: "open" });
  assertEquals(progressOf(holdingState()), { stage: "holding", phase: "open" });
  assertEquals(progressOf(pausedState()), { stage: "paused", phase: "sealing" });
  assertEquals(progressOf(linkedState(1, 2, 3)), { stage: "paused", phase: "sealing" });
  assertEquals(progressOf(committedUpgradeState()), { stage: "committed", phase: "sealing" });
});

Deno.test("only the commit of an upgrade changes the system identifier", () => {
  for (const state of [preparingState(), holdingState(), pausedState(), linkedState(1, 2, 3)]) {
    assertEquals(state.systemId, OLD_SYSTEM_ID);
  }
  assertEquals(committedUpgradeState().systemId, NEW_SYSTEM_ID);
});

const REFUSALS: { name: string; state: ClusterState; command: ClusterCommand; reason: string }[] = [
  {
    name: "begin during a failover",
    state: sealingState(),
    command: beginUpgrade(),
    reason: "A primary change is in progress",
  },
  {
    name: "begin while failover is paused",
    state: openState({ paused: true }),
    command: beginUpgrade(),
    reason: "while failover is paused",
  },
  {
    name: "keep the only standby on the old version",
    state: openState({ members: membersById(member(1), member(2)) }),
    command: beginUpgrade({ keepsOld: true }),
    reason: "Too few standbys to keep one",
  },
  { name: "begin twice", state: preparingState(), command: beginUpgrade(), reason: "Another upgrade is in progress" },
  {
    name: "begin before the last one is finished",
    state: committedUpgradeState(),
    command: beginUpgrade(),
    reason: "The last upgrade is not finished",
  },
  { name: "commit before the pause", state: preparingState(), command: COMMIT, reason: "Sessions are not paused" },
  {
    name: "link before the primary's end of WAL is recorded",
    state: pausedState(),
    command: linkedStep(1),
    reason: "not waiting for this data directory",
  },
  {
    name: "be interrupted by a promotion during the pause",
    state: pausedState(),
    command: grantCommand(),
    reason: "No node can be promoted",
  },
  {
    name: "link a standby before the primary",
    state: linkedState(),
    command: linkedStep(2),
    reason: "does not match the upgraded primary's",
  },
  {
    name: "commit before the primary has linked",
    state: linkedState(),
    command: COMMIT,
    reason: "The primary does not have the upgraded data directory",
  },
  {
    name: "commit before a standby has linked",
    state: linkedState(1),
    command: COMMIT,
    reason: "Too few standbys have the upgraded data directory",
  },
  {
    name: "link an unregistered data directory",
    state: linkedState(1),
    command: upgradeStep({ step: "linked", copy: { id: 2, incarnation: 99 }, systemId: NEW_SYSTEM_ID }),
    reason: "not registered",
  },
  {
    name: "finish before the commit",
    state: linkedState(1, 2),
    command: upgradeStep({ step: "finish" }),
    reason: "not committed yet",
  },
  {
    name: "be cancelled after the commit",
    state: committedUpgradeState(),
    command: CANCEL,
    reason: "can no longer be canceled",
  },
  {
    name: "roll back after the release",
    state: applyAccepted(committedUpgradeState(), RELEASE),
    command: ROLLBACK,
    reason: "No node has the old version",
  },
];

for (const { name, state, command, reason } of REFUSALS) {
  Deno.test(`an upgrade cannot ${name}`, async (t) => {
    const refusal = applyRefused(state, command);

    assertStringIncludes(refusal, reason);
    await assertWording(t, refusal);
  });
}

Deno.test("an upgrade fails if the nodes disagree on data checksums", () => {
  const state = applyAccepted(
    preparingState(),
    prepared(1, { hasChecksums: true }),
    prepared(2, { hasChecksums: false }),
  );

  assertEquals(state.upgrade?.stage, "failed");
});

Deno.test("cancelling an upgrade before its pause leaves the primary running", () => {
  for (const before of [preparingState(), holdingState()]) {
    const after = applyAccepted(before, CANCEL);

    assertFailedWithoutChanges(before, after);
    assertEquals(after.phase, openState().phase);
  }
});

Deno.test("a failover before the pause aborts the upgrade", () => {
  const before = holdingState();

  const after = applyAccepted(before, attemptCommand());

  assertFailedWithoutChanges(before, after);
  assertEquals(after.phase, sealingState().phase);
});

Deno.test("cancelling an upgrade during its pause restarts the primary on the old version", () => {
  const before = linkedState(1, 2, 3);

  const after = applyAccepted(before, CANCEL);

  assertFailedWithoutChanges(before, after);
  // An epoch is the term of one primary. The pause began epoch 2, so the restart begins the third.
  assertEquals(after.phase, { kind: "sealing", epoch: 3, attempt: { kind: "restart", target: 1 }, catchUp: null });
});

Deno.test("the commit leaves out a node that has not linked", () => {
  const state = applyAccepted(linkedState(1, 3), COMMIT);

  assertEquals(state.systemId, NEW_SYSTEM_ID);
  assertEquals(nodesWithData(state), [1, 3]);
});

Deno.test("the commit keeps one standby on the old version if all nodes have linked", () => {
  const state = applyAccepted(linkedState(1, 2, 3), COMMIT);

  assertEquals(state.systemId, NEW_SYSTEM_ID);
  assertEquals(nodesWithData(state), [1, 2]);
});

Deno.test("the release adds the kept standby to the new database", () => {
  const state = applyAccepted(committedUpgradeState(), RELEASE);

  assertEquals(state.systemId, NEW_SYSTEM_ID);
  assertEquals(nodesWithData(state), [1, 2, 3]);
});

Deno.test("a rollback returns to the old database, which only the kept standby has", () => {
  const state = applyAccepted(committedUpgradeState(), ROLLBACK);

  assertEquals(state.systemId, OLD_SYSTEM_ID);
  assertEquals(nodesWithData(state), [3]);
});

Deno.test("a rollback targets the running major version, even if the nodes still report an older one", () => {
  // The members of `openState()` report version 15.
  const justUpgraded = openState({ programs: { major: 17, binDir: null } });

  const state = applyAccepted(justUpgraded, beginUpgrade());

  assertEquals(state.upgrade?.formerMajor, 17);
});

/** The pause is expected to take 1.5 times as long as the rehearsal, so one of 2000 ms just fits into this limit. */
const BEGIN_WITH_SHORT_PAUSE = beginUpgrade({ maxPauseMs: 3000 });

Deno.test("an upgrade proceeds if its rehearsal fits into the allowed pause", () => {
  const reports = [1, 2, 3].map((id) => prepared(id, { rehearsalMs: 2000 }));

  const state = applyAccepted(openState(), BEGIN_WITH_SHORT_PAUSE, ...reports);

  assertEquals(state.upgrade?.stage, "holding");
});

Deno.test("an upgrade fails without a pause if its rehearsal took too long", () => {
  const reports = [1, 2, 3].map((id) => prepared(id, { rehearsalMs: 2100 }));

  const state = applyAccepted(openState(), BEGIN_WITH_SHORT_PAUSE, ...reports);

  assertEquals(state.upgrade?.stage, "failed");
  assertEquals(state.phase, openState().phase);
});
