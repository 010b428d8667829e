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
const COPY = { ...ORIGINAL, isSynced: true };
const OPEN = openState();
const ON_STANDBY: SlotSettings = { sendsFeedback: true, syncs: true, standbySlots: "pgraft_1,pgraft_3" };
const PAUSED = { ...ON_STANDBY, syncs: false };

function facts(
  local: FailoverSlotFacts["local"],
  reported: readonly string[] | null = ["s"],
  written = NO_SLOT_SETTINGS,
): FailoverSlotFacts {
  return { local, written, reportedBy: () => reported };
}

function primaryWith(ids: readonly number[], patch: ViewPatch = {}): LocalView {
  const standbys = ids.map((id) => ({ copy: copy(id), streaming: true, flushLsn: 100 }));
  return primaryTestView({ server: primaryServer({ standbys }), ...patch });
}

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
    ["one is no holder", requiring(1, [2]), primaryWith([2, 3]), "pgraft_2"],
    ["only that one streams", requiring(1, [2]), primaryWith([3]), all],
    ["k is 0", requiring(0, []), primaryWith([3]), "pgraft_3"],
    ["k is 0, alone", requiring(0, []), primaryWith([]), ""],
    ["not open yet", OPEN, primaryWith([3], closed), all],
  ];
  for (const [name, state, view, slots] of cases) {
    const wanted = wantedSlotSettings(state, view, facts([ORIGINAL]));
    assertEquals(wanted.standbySlots, slots, name);
  }
});

Deno.test("wantedSlotSettings() lets a standby copy slots only from an open primary that has some", () => {
  const usual = testView(2);
  const waiting = testView(2, { server: standby({ streaming: false }) });
  const cascading = testView(2, { cascade: 3 });
  const cases: [string, ClusterState, LocalView, FailoverSlotFacts, SlotSettings][] = [
    ["no slots", OPEN, usual, facts([], []), NO_SLOT_SETTINGS],
    ["a new slot", OPEN, usual, facts([]), ON_STANDBY],
    ["a dropped slot", OPEN, usual, facts([COPY], [], ON_STANDBY), ON_STANDBY],
    ["its copy is gone", OPEN, usual, facts([], [], ON_STANDBY), NO_SLOT_SETTINGS],
    ["no report", OPEN, usual, facts([], null, ON_STANDBY), ON_STANDBY],
    ["no stream", OPEN, waiting, facts([COPY]), PAUSED],
    ["not open", grantedState(), usual, facts([COPY]), PAUSED],
    ["a cascade", OPEN, cascading, facts([COPY]), { ...PAUSED, sendsFeedback: false }],
  ];
  for (const [name, state, view, known, settings] of cases) {
    assertEquals(wantedSlotSettings(state, view, known), settings, name);
  }
});

Deno.test("wantedSlotSettings() changes nothing during a failover", () => {
  const narrow = { ...PAUSED, standbySlots: "pgraft_3" };
  const cases: [LocalView, FailoverSlotFacts][] = [
    [testView(2), facts([], null)],
    [primaryWith([2, 3]), facts([], null)],
    [testView(2), facts([COPY], null, ON_STANDBY)],
    [testView(2), facts([COPY], null, PAUSED)],
    [primaryWith([2, 3]), facts([ORIGINAL], null, narrow)],
  ];
  for (const state of [sealingState(), grantedState()]) {
    for (const [view, known] of cases) {
      assertEquals(wantedSlotSettings(state, view, known), known.written);
    }
  }
});

Deno.test("supersededSlots() keeps a former primary's slots until it streams from an open primary", () => {
  const waiting = testView(2, { server: standby({ streaming: false }) });
  const cases: [ClusterState, LocalView, FailoverSlotFacts, string[]][] = [
    [OPEN, testView(2), facts([ORIGINAL]), ["s"]],
    [OPEN, testView(2), facts([COPY]), []],
    [OPEN, testView(2), facts([ORIGINAL], null), []],
    [OPEN, waiting, facts([ORIGINAL]), []],
    [sealingState(), testView(2), facts([ORIGINAL]), []],
    [grantedState(), testView(2), facts([ORIGINAL]), []],
    [OPEN, primaryWith([2, 3]), facts([ORIGINAL]), []],
  ];
  for (const [state, view, known, names] of cases) {
    assertEquals(supersededSlots(state, view, known), names);
  }
});

Deno.test("unsettledSlots() names copies that are missing or left over", () => {
  const cases: [LocalView, FailoverSlotFacts, string[]][] = [
    [testView(2), facts([COPY]), []],
    [testView(2), facts([{ ...COPY, isUsable: false }]), ["s"]],
    [testView(2), facts([COPY], []), ["s"]],
    [primaryWith([2]), facts([ORIGINAL]), []],
    [primaryWith([2]), facts([ORIGINAL], []), ["s"]],
    [primaryWith([2]), facts([ORIGINAL], null), []],
  ];
  for (const [view, known, names] of cases) {
    assertEquals(unsettledSlots(OPEN, view, known), names);
  }
});
