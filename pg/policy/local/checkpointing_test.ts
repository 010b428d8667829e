// Tests when a new primary runs the checkpoint that pg_rewind needs on its source.
//
// In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3, and node 2 wins epoch 2. The protocol's
// terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { grantedState, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import {
  cutStandby,
  patchView,
  primaryServer,
  testView,
  type ViewPatch,
} from "../../../tests/kits/pg/policy/policy_kit.ts";
import type { ClusterState } from "../../cluster/mod.ts";
import { wantsCheckpoint } from "./plan_upkeep.ts";
import type { RenderedState } from "./view.ts";

/** Epoch 2 of node 2 is open. */
function opened(): ClusterState {
  return grantedState({ phase: { kind: "open", epoch: 2, switchover: null } });
}

/** Whether node 2 wants a checkpoint. `isAwaited` means that a member waits for it before its rewind. */
function needsCheckpoint(
  state: ClusterState,
  hba: RenderedState["hba"],
  { isAwaited }: { readonly isAwaited: boolean },
  patch: ViewPatch = {},
): boolean {
  const view = testView(2, {
    server: primaryServer({ timeline: 3 }),
    rendered: { hba, rule: 2 },
    saved: { pledge: 2, epoch: 2, upstream: null },
    ...patch,
  });
  return wantsCheckpoint(state, patchView(view, { isCheckpointAwaited: isAwaited }));
}

Deno.test("a new primary runs its checkpoint only after it has opened, so that no client waits for it (T17)", () => {
  assertEquals(needsCheckpoint(opened(), "open", { isAwaited: false }), true);
  assertEquals(needsCheckpoint(opened(), "closed", { isAwaited: false }), false);
  assertEquals(needsCheckpoint(grantedState(), "closed", { isAwaited: false }), false);
});

Deno.test("a new primary runs its checkpoint before the barrier if a member is waiting to be rewound (T17, R20)", () => {
  assertEquals(needsCheckpoint(grantedState(), "closed", { isAwaited: true }), true);
  assertEquals(needsCheckpoint(opened(), "closed", { isAwaited: true }), true);
});

Deno.test("only the primary runs the checkpoint, once per epoch (T17)", () => {
  assertEquals(needsCheckpoint(opened(), "open", { isAwaited: true }, { checkpointEpoch: 2 }), false);
  assertEquals(needsCheckpoint(opened(), "open", { isAwaited: true }, { checkpointEpoch: 1 }), true);
  assertEquals(needsCheckpoint(openState(), "open", { isAwaited: true }), false);
  assertEquals(needsCheckpoint(opened(), "open", { isAwaited: true }, { server: cutStandby() }), false);

  const older = { saved: { pledge: 1, epoch: 1 } };
  assertEquals(needsCheckpoint(opened(), "open", { isAwaited: true }, older), false);
});
