// Tests how logical failover slots affect the choice of a new primary. Node 1 is the primary, with standbys 2 and 3. It
// has the slot "s", which its consumer would lose on a standby that has not synchronized it.
//
// A switchover waits a limited time for slots, and a failover never does (rule R35 in docs/internals/rules.md). The
// command "attempt" begins the change of primary, and no command means that the leader waits.

import { assertEquals } from "@std/assert";
import { openState, sealingState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, primaryReport, report, sealedReport } from "../../tests/kits/pg/policy/policy_kit.ts";
import { SWITCHOVER } from "../cluster/mod.ts";
import { decide } from "./decide.ts";
import type { Decision, Observation } from "./decision.ts";

const HAS_SLOT = { logicalSlots: ["s"] };

interface Switchover {
  /** The requested node, or null for any. */
  readonly target: number | null;
  readonly standbysWithSlot: readonly number[];
  readonly waitedMs?: number;
}

/** The leader's decision on a switchover for which everything but the slots is ready. */
function decideSwitchover({ target, standbysWithSlot, waitedMs = 0 }: Switchover): Decision {
  const state = openState({ phase: { kind: "open", epoch: 1, switchover: { number: 1, target } } });
  const standby = (id: number): Observation =>
    alive(report(id, { readyForSwitchover: 1, ...standbysWithSlot.includes(id) && HAS_SLOT }));
  const nodes = { 1: alive(primaryReport({ switchover: 1 }, HAS_SLOT)), 2: standby(2), 3: standby(3) };
  return decide(state, policyInput(nodes, { phaseMs: waitedMs }));
}

/** The winner of a failover in which the standbys' WAL ends at these LSNs, and only node 3 has the slot. */
function failoverWinner({ node2Lsn, node3Lsn }: { node2Lsn: number; node3Lsn: number }): number | null {
  const nodes = { 2: alive(sealedReport(2, node2Lsn)), 3: alive(sealedReport(3, node3Lsn, HAS_SLOT)) };
  const { command } = decide(sealingState(), policyInput(nodes));
  return command?.type === "grant" ? command.winner.id : null;
}

Deno.test("a switchover begins at once if its target has the slots", () => {
  const { command } = decideSwitchover({ target: 2, standbysWithSlot: [2] });

  assertEquals(command?.type, "attempt");
});

Deno.test("a switchover waits while its target lacks a slot", () => {
  const { command } = decideSwitchover({ target: 2, standbysWithSlot: [3] });

  assertEquals(command, null);
});

Deno.test("a switchover stops waiting for slots after a time limit", () => {
  const { command } = decideSwitchover({ target: 2, standbysWithSlot: [3], waitedMs: SWITCHOVER.slotsMs });

  assertEquals(command?.type, "attempt");
});

Deno.test("a switchover without a target begins once any standby has the slots", () => {
  assertEquals(decideSwitchover({ target: null, standbysWithSlot: [] }).command, null);
  assertEquals(decideSwitchover({ target: null, standbysWithSlot: [3] }).command?.type, "attempt");
});

Deno.test("decide() names the slots that a standby lacks", () => {
  const { findings } = decideSwitchover({ target: 2, standbysWithSlot: [3] });

  const aboutSlots = findings.filter(({ kind }) => kind === "lacks_slots");
  assertEquals(aboutSlots, [{ kind: "lacks_slots", member: 2, slots: ["s"] }]);
});

Deno.test("a failover prefers the standby with the slots among those with equal WAL", () => {
  assertEquals(failoverWinner({ node2Lsn: 100, node3Lsn: 100 }), 3);
});

Deno.test("a failover prefers more WAL to the slots", () => {
  assertEquals(failoverWinner({ node2Lsn: 101, node3Lsn: 100 }), 2);
});
