// Tests the Raft commands of a major upgrade from system ID 7000 to 8000. Node 1 is the primary, and node 3 keeps the
// old version for a rollback. `linkedState(...ids)` is the stage in which these nodes have built their new data
// directories.
//
// `applyRefused()` asserts that a command is refused, and `assertWording()` compares the reason with a snapshot. The
// protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { attemptCommand } from "../../../tests/kits/pg/cluster/command_kit.ts";
import {
  applyAccepted,
  applyRefused,
  copy,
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
import type { ClusterPhase } from "../epoch.ts";
import { type ClusterState, dataDirIdOf } from "../state.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("an upgrade passes its stages, and only the commit changes the database (R44)", () => {
  const states = [preparingState(), holdingState(), pausedState(), linkedState(1, 2, 3), committedUpgradeState()];
  assertEquals(states.map(({ upgrade, phase, systemId }) => [upgrade?.stage, phase.kind, systemId]), [
    ["preparing", "open", "7000"],
    ["holding", "open", "7000"],
    ["paused", "sealing", "7000"],
    ["paused", "sealing", "7000"],
    ["committed", "sealing", "8000"],
  ]);
});

Deno.test("an upgrade step is refused in the wrong stage (R44)", async (t) => {
  const table: [string, ClusterState, ClusterCommand][] = [
    ["begin during a failover", sealingState(), beginUpgrade()],
    ["begin while paused", openState({ paused: true }), beginUpgrade()],
    [
      "keep the old version with two nodes",
      openState({ members: membersById(member(1), member(2)) }),
      beginUpgrade({ keepsOld: true }),
    ],
    ["begin twice", preparingState(), beginUpgrade()],
    ["begin before the last is finished", committedUpgradeState(), beginUpgrade()],
    ["commit before the pause", preparingState(), upgradeStep({ step: "commit" })],
    ["link too early", pausedState(), linkedStep(1)],
    ["grant during the pause", pausedState(), grantCommand()],
    ["link another database", linkedState(), linkedStep(2)],
    ["commit without the primary", linkedState(), upgradeStep({ step: "commit" })],
    ["commit without standbys", linkedState(1), upgradeStep({ step: "commit" })],
    [
      "link an unknown data directory",
      linkedState(1),
      upgradeStep({ step: "linked", copy: copy(2, 99), systemId: "8000" }),
    ],
    ["finish before the commit", linkedState(1, 2), upgradeStep({ step: "finish" })],
    ["cancel after the commit", committedUpgradeState(), upgradeStep({ step: "fail", why: { kind: "cancelled" } })],
    [
      "roll back after the release",
      applyAccepted(committedUpgradeState(), upgradeStep({ step: "release" })),
      upgradeStep({ step: "rollback" }),
    ],
  ];

  await assertWording(
    t,
    Object.fromEntries(table.map(([name, state, command]) => [name, applyRefused(state, command)])),
  );
});

Deno.test("members whose data checksums differ end an upgrade before its pause (R44)", () => {
  const prepared = (id: number, hasChecksums: boolean): ClusterCommand =>
    upgradeStep({ step: "prepared", id, major: 18, rehearsalMs: null, hasChecksums, notes: [] });
  const state = applyAccepted(applyAccepted(preparingState(), prepared(1, true)), prepared(2, false));

  assertEquals(state.upgrade?.stage, "failed");
});

Deno.test("before the commit, a failure brings the old version back (R44)", () => {
  const cancel = upgradeStep({ step: "fail", why: { kind: "cancelled" } });
  const restart = { kind: "sealing", epoch: 3, attempt: { kind: "restart", target: 1 }, catchUp: null } as const;
  const table: [ClusterState, ClusterCommand, ClusterPhase][] = [
    [preparingState(), cancel, openState().phase],
    [holdingState(), cancel, openState().phase],
    [holdingState(), attemptCommand(), sealingState().phase],
    [linkedState(1, 2, 3), cancel, restart],
  ];

  for (const [state, command, expectedPhase] of table) {
    const { upgrade, phase, systemId, rules } = applyAccepted(state, command);
    assertEquals([upgrade?.stage, phase, systemId, rules], ["failed", expectedPhase, "7000", state.rules]);
  }
});

Deno.test("after the commit only linked data directories count, and after a rollback only the kept one (R44)", () => {
  const table: [before: ClusterState, step: "commit" | "release" | "rollback", systemId: string, ids: number[]][] = [
    [linkedState(1, 3), "commit", "8000", [1, 3]],
    [linkedState(1, 2, 3), "commit", "8000", [1, 2]],
    [committedUpgradeState(), "release", "8000", [1, 2, 3]],
    [committedUpgradeState(), "rollback", "7000", [3]],
  ];

  for (const [before, step, systemId, ids] of table) {
    const state = applyAccepted(before, upgradeStep({ step }));
    assertEquals([state.systemId, [1, 2, 3].filter((id) => dataDirIdOf(state, id))], [systemId, ids]);
  }
});

Deno.test("a rollback targets the running major version, even if no member has registered it yet (R44)", () => {
  const state = applyAccepted(openState({ programs: { major: 17, binDir: null } }), beginUpgrade());
  assertEquals(state.upgrade?.formerMajor, 17);
});

Deno.test("an upgrade whose rehearsal does not fit into the pause fails before it (R44)", () => {
  const prepared = (rehearsalMs: number): ClusterState =>
    [1, 2, 3].reduce(
      (state, id) => applyAccepted(state, upgradeStep({ step: "prepared", id, major: 18, rehearsalMs, notes: [] })),
      applyAccepted(openState(), beginUpgrade({ maxPauseMs: 3000 })),
    );
  assertEquals(prepared(2000).upgrade?.stage, "holding");
  assertEquals([prepared(2100).upgrade?.stage, prepared(2100).phase], ["failed", openState().phase]);
});
