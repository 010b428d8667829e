// Tests when a new primary runs the checkpoint without which it can't be the source of a pg_rewind.
//
// An epoch is the term of one primary. Node 2 is the primary of epoch 2, and the cluster declares that epoch "open"
// when the node may admit clients. A view is what a node's agent observes locally.
//
// Before that checkpoint, pg_rewind may wrongly find nothing to do (trap T17 in docs/internals/rules.md).

import { assertEquals } from "@std/assert";
import { grantedState, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { cutStandby, primaryServer, testView, type ViewPatch } from "../../../tests/kits/pg/policy/policy_kit.ts";
import { wantsCheckpoint } from "./plan_upkeep.ts";
import type { LocalView } from "./view.ts";

const BEFORE_OPENING = grantedState();
const OPEN = grantedState({ phase: { kind: "open", epoch: 2, switchover: null } });

/** Another node waits for the checkpoint, in order to be rewound. */
const AWAITED = { isCheckpointAwaited: true };

/** The primary's pg_hba.conf does not admit clients yet. */
const REJECTS_CLIENTS = { rendered: { hba: "closed" } } as const;

/** Node 2 as the primary of epoch 2, before its checkpoint. By default it admits clients. */
function primaryView(patch: ViewPatch = {}): LocalView {
  return testView(2, {
    server: primaryServer({ timeline: 3 }),
    saved: { pledge: 2, epoch: 2, upstream: null },
    ...patch,
  });
}

Deno.test("a new primary runs its checkpoint once it admits clients", () => {
  assertEquals(wantsCheckpoint(OPEN, primaryView()), true);
});

Deno.test("a new primary does not make clients wait for its checkpoint", () => {
  const view = primaryView(REJECTS_CLIENTS);

  assertEquals(wantsCheckpoint(BEFORE_OPENING, view), false);
  assertEquals(wantsCheckpoint(OPEN, view), false);
});

Deno.test("a new primary runs its checkpoint before it admits clients if a node waits to be rewound", () => {
  // That node may be the only one that can confirm the commit which must precede the opening (R20).
  const view = primaryView({ ...REJECTS_CLIENTS, ...AWAITED });

  assertEquals(wantsCheckpoint(BEFORE_OPENING, view), true);
  assertEquals(wantsCheckpoint(OPEN, view), true);
});

Deno.test("the checkpoint runs once per epoch", () => {
  // `checkpointEpoch` is the last epoch in which this node has run it.
  assertEquals(wantsCheckpoint(OPEN, primaryView({ ...AWAITED, checkpointEpoch: 1 })), true);
  assertEquals(wantsCheckpoint(OPEN, primaryView({ ...AWAITED, checkpointEpoch: 2 })), false);
});

Deno.test("no checkpoint runs while the cluster has another primary", () => {
  const node1IsPrimary = openState();

  assertEquals(wantsCheckpoint(node1IsPrimary, primaryView(AWAITED)), false);
});

Deno.test("no checkpoint runs on a server that is a standby", () => {
  assertEquals(wantsCheckpoint(OPEN, primaryView({ ...AWAITED, server: cutStandby() })), false);
});

Deno.test("no checkpoint runs on data that is still in an older epoch", () => {
  assertEquals(wantsCheckpoint(OPEN, primaryView({ ...AWAITED, saved: { pledge: 1, epoch: 1 } })), false);
});
