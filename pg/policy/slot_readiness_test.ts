// Tests how logical failover slots affect switchovers and the choice of a new primary.
//
// The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { openState, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, primaryReport, report, sealedReport } from "../../tests/kits/pg/policy/policy_kit.ts";
import { SWITCHOVER } from "../cluster/mod.ts";
import { decide } from "./decide.ts";
import type { Decision, Observation } from "./decision.ts";

/** Decides on a switchover whose checkpoint is done. The primary has the slot `s`, and so have the `holders`. */
function decideSwitchover(target: number | null, holders: readonly number[], phaseMs: number): Decision {
  const state = openState({ phase: { kind: "open", epoch: 1, switchover: { number: 1, target } } });
  const slots = { logicalSlots: ["s"] };
  const ready = (id: number): Observation =>
    alive(report(id, holders.includes(id) ? { readyForSwitchover: 1, ...slots } : { readyForSwitchover: 1 }));
  const seen = { 1: alive(primaryReport({ switchover: 1 }, slots)), 2: ready(2), 3: ready(3) };
  return decide(state, policyInput(seen, { phaseMs }));
}

Deno.test("a switchover waits a bounded time for its target to have the slots (R35)", () => {
  const cases: [target: number | null, holders: number[], phaseMs: number, command: string | undefined][] = [
    [2, [2], 0, "attempt"],
    [2, [3], 0, undefined],
    [2, [3], SWITCHOVER.slotsMs, "attempt"],
    [null, [3], 0, "attempt"],
    [null, [], 0, undefined],
  ];

  for (const [target, holders, phaseMs, type] of cases) {
    assertEquals(decideSwitchover(target, holders, phaseMs).command?.type, type);
  }
});

Deno.test("decide() names the slots that a standby would lose", () => {
  const { findings } = decideSwitchover(2, [3], 0);
  assertEquals(findings.filter(({ kind }) => kind === "lacks_slots"), [{
    kind: "lacks_slots",
    member: 2,
    slots: ["s"],
  }]);
});

Deno.test("slots decide a failover only among equal positions", () => {
  // Only node 3, at LSN 100, has the slot.
  for (const [lsn, winner] of [[100, 3], [101, 2]] as const) {
    const seen = { 2: alive(sealedReport(2, lsn)), 3: alive(sealedReport(3, 100, { logicalSlots: ["s"] })) };
    const { command } = decide(sealingState(), policyInput(seen));

    assertEquals(command?.type === "grant" && command.winner.id, winner);
  }
});
