// Tests the settings that keep logical failover slots synchronized to the standbys. Node 1 is the primary.
//
// `testView(id, patch)` is what the agent of a standby observes locally. The protocol's terms (epoch, seal, grant,
// barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { copy, grantedState, openState, sealingState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import {
  primaryServer,
  primaryTestView,
  standby,
  testView,
  type ViewPatch,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import { type ClusterState, NO_SLOT_SETTINGS, type SlotSettings } from "../../cluster/mod.ts";
import { type FailoverSlotFacts, supersededSlots, unsettledSlots, wantedSlotSettings } from "./logical_slots.ts";
import type { LocalView } from "./view.ts";

const ORIGINAL = { name: "s", isSynced: false, isUsable: true };
const SYNCED = { ...ORIGINAL, isSynced: true };
const OPEN = openState();
const ON_STANDBY: SlotSettings = { sendsFeedback: true, syncs: true, standbySlots: "pgraft_1,pgraft_3" };
const PAUSED = { ...ON_STANDBY, syncs: false };

/** The slots on this node, the names that the primary reports (null without a report), and the current settings. */
function slotFacts(
  local: FailoverSlotFacts["local"],
  reported: readonly string[] | null = ["s"],
  written = NO_SLOT_SETTINGS,
): FailoverSlotFacts {
  return { local, written, reportedBy: () => reported };
}

/** The view of a primary from which the given standbys stream. */
function primaryWith(ids: readonly number[], patch: ViewPatch = {}): LocalView {
  const standbys = ids.map((id) => ({ copy: copy(id), streaming: true, flushLsn: 100 }));
  return primaryTestView({ server: primaryServer({ standbys }), ...patch });
}

/** A cluster whose sync rule requires `required` of the standbys `ids`. */
function requiring(required: number, ids: readonly number[]): ClusterState {
  const standbys = ids.map((id) => copy(id));
  return openState({ rules: OPEN.rules.map((one) => ({ ...one, standbys, required })) });
}

Deno.test("wantedSlotSettings() has consumers wait for k standbys of the rule, or for all members (R35)", () => {
  const all = "pgraft_2,pgraft_3";
  const closed = { rendered: { hba: "closed" } } as const;
  const cases: [string, ClusterState, LocalView, string][] = [
    ["all stream", OPEN, primaryWith([3, 2]), all],
    ["one is down", OPEN, primaryWith([3]), "pgraft_3"],
    ["all are down", OPEN, primaryWith([]), all],
    ["k is 2", requiring(2, [2, 3]), primaryWith([3]), all],
    ["one is seen twice", requiring(2, [2, 3]), primaryWith([3, 3]), all],
    ["one is not in the rule", requiring(1, [2]), primaryWith([2, 3]), "pgraft_2"],
    ["only that one streams", requiring(1, [2]), primaryWith([3]), all],
    ["k is 0", requiring(0, []), primaryWith([3]), "pgraft_3"],
    ["k is 0, alone", requiring(0, []), primaryWith([]), ""],
    ["not open yet", OPEN, primaryWith([3], closed), all],
  ];

  for (const [name, state, view, slots] of cases) {
    const wanted = wantedSlotSettings(state, view, slotFacts([ORIGINAL]));
    assertEquals(wanted.standbySlots, slots, name);
  }
});

Deno.test("wantedSlotSettings() lets a standby synchronize slots only from an open primary that has some", () => {
  const streaming = testView(2);
  const waiting = testView(2, { server: standby({ streaming: false }) });
  const cascading = testView(2, { cascade: 3 });
  const cases: [string, ClusterState, LocalView, FailoverSlotFacts, SlotSettings][] = [
    ["no slots", OPEN, streaming, slotFacts([], []), NO_SLOT_SETTINGS],
    ["a new slot", OPEN, streaming, slotFacts([]), ON_STANDBY],
    ["a dropped slot", OPEN, streaming, slotFacts([SYNCED], [], ON_STANDBY), ON_STANDBY],
    ["its copy is gone", OPEN, streaming, slotFacts([], [], ON_STANDBY), NO_SLOT_SETTINGS],
    ["no report", OPEN, streaming, slotFacts([], null, ON_STANDBY), ON_STANDBY],
    ["no stream", OPEN, waiting, slotFacts([SYNCED]), PAUSED],
    ["not open", grantedState(), streaming, slotFacts([SYNCED]), PAUSED],
    ["a cascade", OPEN, cascading, slotFacts([SYNCED]), { ...PAUSED, sendsFeedback: false }],
  ];

  for (const [name, state, view, slotState, settings] of cases) {
    assertEquals(wantedSlotSettings(state, view, slotState), settings, name);
  }
});

Deno.test("wantedSlotSettings() changes nothing during a failover", () => {
  const narrow = { ...PAUSED, standbySlots: "pgraft_3" };
  const cases: [LocalView, FailoverSlotFacts][] = [
    [testView(2), slotFacts([], null)],
    [primaryWith([2, 3]), slotFacts([], null)],
    [testView(2), slotFacts([SYNCED], null, ON_STANDBY)],
    [testView(2), slotFacts([SYNCED], null, PAUSED)],
    [primaryWith([2, 3]), slotFacts([ORIGINAL], null, narrow)],
  ];

  for (const state of [sealingState(), grantedState()]) {
    for (const [view, slotState] of cases) {
      assertEquals(wantedSlotSettings(state, view, slotState), slotState.written);
    }
  }
});

Deno.test("supersededSlots() keeps a former primary's slots until it streams from an open primary", () => {
  const waiting = testView(2, { server: standby({ streaming: false }) });
  const cases: [ClusterState, LocalView, FailoverSlotFacts, string[]][] = [
    [OPEN, testView(2), slotFacts([ORIGINAL]), ["s"]],
    [OPEN, testView(2), slotFacts([SYNCED]), []],
    [OPEN, testView(2), slotFacts([ORIGINAL], null), []],
    [OPEN, waiting, slotFacts([ORIGINAL]), []],
    [sealingState(), testView(2), slotFacts([ORIGINAL]), []],
    [grantedState(), testView(2), slotFacts([ORIGINAL]), []],
    [OPEN, primaryWith([2, 3]), slotFacts([ORIGINAL]), []],
  ];

  for (const [state, view, slotState, names] of cases) {
    assertEquals(supersededSlots(state, view, slotState), names);
  }
});

Deno.test("unsettledSlots() lists the slots that are unusable or left over", () => {
  const cases: [LocalView, FailoverSlotFacts, string[]][] = [
    [testView(2), slotFacts([SYNCED]), []],
    [testView(2), slotFacts([{ ...SYNCED, isUsable: false }]), ["s"]],
    [testView(2), slotFacts([SYNCED], []), ["s"]],
    [primaryWith([2]), slotFacts([ORIGINAL]), []],
    [primaryWith([2]), slotFacts([ORIGINAL], []), ["s"]],
    [primaryWith([2]), slotFacts([ORIGINAL], null), []],
  ];

  for (const [view, slotState, names] of cases) {
    assertEquals(unsettledSlots(OPEN, view, slotState), names);
  }
});
