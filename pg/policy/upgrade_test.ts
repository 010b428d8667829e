// Tests the decisions of the leader and the agents during an upgrade from PostgreSQL 15 (system ID 7000) to 18 (8000).
// Node 1 is the primary, and node 3 keeps the old version for a rollback. `linkedState(...ids)` is the stage in which
// these nodes have built their new data directories.
//
// The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals, assertThrows } from "@std/assert";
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

const NOT_STAGED: UpgradeView = { major: 15, isStaged: false, linked: null, hasFormer: false };
const LINKED: UpgradeView = { ...NOT_STAGED, isStaged: true, linked: "8000" };

Deno.test("the leader commits an upgrade with enough standbys, and otherwise waits or aborts it (R44)", () => {
  const table: [string, ClusterState, downIds: number[], afterMs: number, string | undefined][] = [
    ["all prepare", preparingState(), [], 0, undefined],
    ["one is gone before the pause", holdingState(), [3], 0, "fail"],
    ["pg_upgrade runs", linkedState(), [], 30_000, undefined],
    ["the pause is too long", linkedState(), [], 60_000, "fail"],
    ["the primary is gone", linkedState(1, 2, 3), [1], 0, "fail"],
    ["no standby is left", linkedState(1), [2, 3], 0, "fail"],
    ["the last standby may follow", linkedState(1, 2), [], 0, undefined],
    ["it is late", linkedState(1, 2), [], 15_000, "commit"],
    ["it is gone", linkedState(1, 2), [3], 0, "commit"],
    ["the linked standby is gone", linkedState(1, 2), [2], 15_000, undefined],
    ["all have linked", linkedState(1, 2, 3), [], 0, "commit"],
    ["the new primary starts", committedUpgradeState(), [], 0, undefined],
    ["its only standby is gone", committedUpgradeState(), [2], 0, "release"],
    ["it does not open", committedUpgradeState(), [], 15_000, "release"],
  ];

  for (const [name, state, downIds, afterMs, step] of table) {
    const seen = [1, 2, 3].map((id) => [id, downIds.includes(id) ? unheard("gone", 10) : alive(report(id))]);
    const input = policyInput(Object.fromEntries(seen), { phaseMs: afterMs, wallMs: 50_000 + afterMs });

    assertEquals(decideUpgrade(state, input)?.step, step, name);
  }
});

Deno.test("an agent chooses its upgrade step from the stage and the state of its files (R44)", () => {
  const stopped = { server: STOPPED };
  const linked = { server: STOPPED, upgrade: LINKED };
  const upgraded = {
    server: STOPPED,
    upgrade: { ...NOT_STAGED, major: 18 },
    data: { kind: "present", systemId: "8000", timeline: 1, shutdownLsn: 200 },
  } as const;
  const after = (state: ClusterState, step: "commit" | "rollback"): ClusterState =>
    applyAccepted(state, upgradeStep({ step }));
  const table: [ClusterState, id: number, ViewPatch, string | undefined][] = [
    [preparingState(), 1, { server: primaryServer() }, undefined],
    [pausedState(), 1, { server: primaryServer() }, "stop"],
    [pausedState(), 1, stopped, "upgrade_work"],
    [linkedState(), 2, {}, "idle"],
    [linkedState(), 2, { server: standby({ replayLsn: 160 }) }, "stop"],
    [linkedState(), 2, stopped, "idle"],
    [linkedState(1), 2, stopped, "upgrade_work"],
    [linkedState(1), 2, linked, "propose"],
    [linkedState(1, 2), 2, linked, "idle"],
    [committedUpgradeState(), 2, linked, "swap"],
    [committedUpgradeState(), 2, { upgrade: LINKED }, "stop"],
    [committedUpgradeState(), 2, upgraded, undefined],
    [committedUpgradeState(), 3, linked, "idle"],
    [after(linkedState(1, 2), "commit"), 3, linked, "use_programs"],
    [after(committedUpgradeState(), "rollback"), 1, upgraded, "move_aside"],
    [after(committedUpgradeState(), "rollback"), 3, linked, undefined],
  ];
  const steps = table.map(([state, id, patch]) =>
    planUpgrade(state, testView(id, { upgrade: NOT_STAGED, ...patch }))?.kind
  );

  assertEquals(steps, table.map(([, , , expected]) => expected));
});

Deno.test("a new directory is removed only when it can't be needed (R44)", () => {
  const failed = applyAccepted(linkedState(1, 2), upgradeStep({ step: "fail", why: { kind: "cancelled" } }));
  const table: [ClusterState, id: number, "discard" | null][] = [
    [linkedState(1, 2), 2, null],
    [committedUpgradeState(), 2, null],
    [committedUpgradeState(), 3, null],
    [failed, 2, "discard"],
  ];
  const plannedWork = table.map(([state, id]) =>
    planUpgradeWork(state, testView(id, { server: STOPPED, upgrade: LINKED }))
  );

  assertEquals(plannedWork, table.map(([, , work]) => work && { kind: "upgrade_work", work }));
});

Deno.test("only the node with the old version can win after a rollback, and the possible loss is recorded (R44)", () => {
  const state = applyAccepted(committedUpgradeState(), upgradeStep({ step: "rollback" }));
  const sealedAt = (id: number, lsn: number): Observation => alive(sealedReport(id, lsn, { pledge: 4, sealed: 4 }));
  const grantWith = (kept: Observation, lsn: number): unknown => {
    const { command } = decide(state, policyInput({ 2: sealedAt(2, lsn), 3: kept }));
    return command?.type === "grant" ? [command.winner.id, command.possibleLoss] : null;
  };

  assertEquals(grantWith(unheard("gone", 10), 50), null);
  assertEquals(grantWith(sealedAt(3, 160), 300), [3, { kind: "rollback" }]);
});

Deno.test("the node that a rollback would make the primary cannot become a read replica (R52)", () => {
  const demotion = { type: "demote", id: 3, remaining: [1, 2] } as const;
  assertThrows(() => applyAccepted(committedUpgradeState(), demotion), Error, "rolling back");
});
