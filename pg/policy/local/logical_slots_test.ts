// Tests the settings that keep logical failover slots synchronized to the standbys.
//
// Node 1 is the primary, and each commit waits for one of its synchronous standbys, nodes 2 and 3. `pgraft_2` is the
// physical slot of node 2. A view is what a node's agent observes locally, and `testView(2)` is a streaming standby.
// `standbySlots` is `synchronized_standby_slots`, `syncs` is `sync_replication_slots`, and `sendsFeedback` is
// `hot_standby_feedback`.
//
// A slot's consumer must get only WAL that is as safe as an acknowledged commit (rule R35 in docs/internals/rules.md).

import { assertEquals } from "@std/assert";
import { copy, grantedState, openState, rule, sealingState } from "../../../tests/kits/pg/cluster/state_kit.ts";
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

/** The slot "s" where it was created, and its synchronized copy on a standby. */
const ORIGINAL = { name: "s", isSynced: false, isUsable: true };
const SYNCED = { ...ORIGINAL, isSynced: true };

/** The cluster in normal operation, and in the two phases of a failover. */
const OPEN = openState();
const FAILOVER_STATES = [sealingState(), grantedState()];

/** Node 2. */
const STANDBY = testView(2);
const NOT_STREAMING = testView(2, { server: standby({ streaming: false }) });

/** Settings of node 2. It lists the other nodes' slots in advance, for its promotion. */
const SYNCING: SlotSettings = { sendsFeedback: true, syncs: true, standbySlots: "pgraft_1,pgraft_3" };
const NOT_SYNCING = { ...SYNCING, syncs: false };

interface Slots {
  /** The failover slots on this node. */
  readonly local: FailoverSlotFacts["local"];
  /** The slots that each other node reports, by default "s". Null if they don't report. */
  readonly remote?: readonly string[] | null;
  /** The settings that are in this node's files now. */
  readonly written?: SlotSettings;
}

function facts({ local, remote = ["s"], written = NO_SLOT_SETTINGS }: Slots): FailoverSlotFacts {
  return { local, written, reportedBy: () => remote };
}

/** The view of a primary from which the given standbys stream. */
function primaryStreamingTo(ids: readonly number[], patch: ViewPatch = {}): LocalView {
  const standbys = ids.map((id) => ({ copy: copy(id), streaming: true, flushLsn: 100 }));
  return primaryTestView({ server: primaryServer({ standbys }), ...patch });
}

function requiring({ required, of }: { required: number; of: number[] }): ClusterState {
  return openState({ rules: [rule(of, required)] });
}

/** The physical slots that the consumers of slot "s" on the primary wait for. */
function awaitedSlots(state: ClusterState, view: LocalView): string {
  return wantedSlotSettings(state, view, facts({ local: [ORIGINAL] })).standbySlots;
}

Deno.test("consumers wait for the synchronous standbys that stream", () => {
  assertEquals(awaitedSlots(OPEN, primaryStreamingTo([3, 2])), "pgraft_2,pgraft_3");
  assertEquals(awaitedSlots(OPEN, primaryStreamingTo([3])), "pgraft_3");
});

Deno.test("consumers do not wait for an asynchronous standby", () => {
  assertEquals(awaitedSlots(requiring({ required: 1, of: [2] }), primaryStreamingTo([2, 3])), "pgraft_2");
});

Deno.test("consumers wait for all nodes while too few synchronous standbys stream", () => {
  // Listing only those that stream would pass on WAL that too few synchronous standbys have.
  assertEquals(awaitedSlots(OPEN, primaryStreamingTo([])), "pgraft_2,pgraft_3");
  assertEquals(awaitedSlots(requiring({ required: 2, of: [2, 3] }), primaryStreamingTo([3])), "pgraft_2,pgraft_3");
  assertEquals(awaitedSlots(requiring({ required: 1, of: [2] }), primaryStreamingTo([3])), "pgraft_2,pgraft_3");
});

Deno.test("a standby with two connections counts once", () => {
  // One standby is fewer than the two required, so all nodes are listed.
  assertEquals(awaitedSlots(requiring({ required: 2, of: [2, 3] }), primaryStreamingTo([3, 3])), "pgraft_2,pgraft_3");
});

Deno.test("consumers wait for whichever standbys stream if commits wait for none", () => {
  const state = requiring({ required: 0, of: [] });

  assertEquals(awaitedSlots(state, primaryStreamingTo([3])), "pgraft_3");
  assertEquals(awaitedSlots(state, primaryStreamingTo([])), "");
});

Deno.test("consumers wait for all nodes until the primary admits clients", () => {
  const view = primaryStreamingTo([3], { rendered: { hba: "closed" } });

  assertEquals(awaitedSlots(OPEN, view), "pgraft_2,pgraft_3");
});

Deno.test("a standby needs no settings while there is no failover slot", () => {
  assertEquals(wantedSlotSettings(OPEN, STANDBY, facts({ local: [], remote: [] })), NO_SLOT_SETTINGS);
});

Deno.test("a standby starts to synchronize when the primary has a slot", () => {
  assertEquals(wantedSlotSettings(OPEN, STANDBY, facts({ local: [], remote: ["s"] })), SYNCING);
});

Deno.test("a standby synchronizes until its copy of a dropped slot is gone", () => {
  const withCopy = facts({ local: [SYNCED], remote: [], written: SYNCING });
  const withoutCopy = facts({ local: [], remote: [], written: SYNCING });

  assertEquals(wantedSlotSettings(OPEN, STANDBY, withCopy), SYNCING);
  assertEquals(wantedSlotSettings(OPEN, STANDBY, withoutCopy), NO_SLOT_SETTINGS);
});

Deno.test("a standby keeps synchronizing while the primary does not report", () => {
  assertEquals(wantedSlotSettings(OPEN, STANDBY, facts({ local: [], remote: null, written: SYNCING })), SYNCING);
});

Deno.test("a standby does not start to synchronize before it streams", () => {
  assertEquals(wantedSlotSettings(OPEN, NOT_STREAMING, facts({ local: [SYNCED] })), NOT_SYNCING);
});

Deno.test("a standby does not start to synchronize before a failover has ended", () => {
  assertEquals(wantedSlotSettings(grantedState(), STANDBY, facts({ local: [SYNCED] })), NOT_SYNCING);
});

Deno.test("a cascading standby can't synchronize, so it sends no feedback either", () => {
  // Node 2 streams from node 3.
  const settings = wantedSlotSettings(OPEN, testView(2, { cascade: 3 }), facts({ local: [SYNCED] }));

  assertEquals(settings, { ...NOT_SYNCING, sendsFeedback: false });
});

Deno.test("a standby keeps its settings during a failover", () => {
  const cases = [
    { local: [], written: NO_SLOT_SETTINGS },
    { local: [SYNCED], written: SYNCING },
    { local: [SYNCED], written: NOT_SYNCING },
  ];

  for (const state of FAILOVER_STATES) {
    for (const { local, written } of cases) {
      assertEquals(wantedSlotSettings(state, STANDBY, facts({ local, remote: null, written })), written);
    }
  }
});

Deno.test("the old primary keeps its settings during a failover", () => {
  const view = primaryStreamingTo([2, 3]);
  const cases = [
    { local: [], written: NO_SLOT_SETTINGS },
    { local: [ORIGINAL], written: { ...NOT_SYNCING, standbySlots: "pgraft_3" } },
  ];

  for (const state of FAILOVER_STATES) {
    for (const { local, written } of cases) {
      assertEquals(wantedSlotSettings(state, view, facts({ local, remote: null, written })), written);
    }
  }
});

// A superseded slot must be dropped, because it blocks the synchronized copy of the same name.
Deno.test("supersededSlots() lists a former primary's own slots once it streams from the new one", () => {
  assertEquals(supersededSlots(OPEN, STANDBY, facts({ local: [ORIGINAL] })), ["s"]);
});

Deno.test("supersededSlots() does not list synchronized copies", () => {
  assertEquals(supersededSlots(OPEN, STANDBY, facts({ local: [SYNCED] })), []);
});

Deno.test("supersededSlots() lists nothing while the node may become the primary again", () => {
  const own = facts({ local: [ORIGINAL] });

  assertEquals(supersededSlots(OPEN, STANDBY, facts({ local: [ORIGINAL], remote: null })), []);
  assertEquals(supersededSlots(OPEN, NOT_STREAMING, own), []);
  for (const state of FAILOVER_STATES) assertEquals(supersededSlots(state, STANDBY, own), []);
});

Deno.test("supersededSlots() lists nothing on the primary", () => {
  assertEquals(supersededSlots(OPEN, primaryStreamingTo([2, 3]), facts({ local: [ORIGINAL] })), []);
});

// A slot is unsettled while the primary and a standby do not agree on it yet.
Deno.test("unsettledSlots() on a standby lists a slot until its copy is usable", () => {
  assertEquals(unsettledSlots(OPEN, STANDBY, facts({ local: [{ ...SYNCED, isUsable: false }] })), ["s"]);
  assertEquals(unsettledSlots(OPEN, STANDBY, facts({ local: [SYNCED] })), []);
});

Deno.test("unsettledSlots() on a standby lists the copy of a dropped slot", () => {
  assertEquals(unsettledSlots(OPEN, STANDBY, facts({ local: [SYNCED], remote: [] })), ["s"]);
});

Deno.test("unsettledSlots() on the primary lists a slot until its standby has it", () => {
  assertEquals(unsettledSlots(OPEN, primaryStreamingTo([2]), facts({ local: [ORIGINAL], remote: [] })), ["s"]);
  assertEquals(unsettledSlots(OPEN, primaryStreamingTo([2]), facts({ local: [ORIGINAL], remote: ["s"] })), []);
});

Deno.test("unsettledSlots() on the primary ignores a standby that does not report", () => {
  assertEquals(unsettledSlots(OPEN, primaryStreamingTo([2]), facts({ local: [ORIGINAL], remote: null })), []);
});
