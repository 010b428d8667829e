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

function wants(state: ClusterState, hba: RenderedState["hba"], isAwaited: boolean, patch: ViewPatch = {}): boolean {
  const view = testView(2, {
    server: primaryServer({ timeline: 3 }),
    rendered: { hba, rule: 2 },
    saved: { pledge: 2, epoch: 2, upstream: null },
    ...patch,
  });
  return wantsCheckpoint(state, patchView(view, { isCheckpointAwaited: isAwaited }));
}

Deno.test("a primary makes its checkpoint once it is open, so that no client waits for it (T17)", () => {
  assertEquals(wants(opened(), "open", false), true);
  assertEquals(wants(opened(), "closed", false), false);
  assertEquals(wants(grantedState(), "closed", false), false);
});

Deno.test("a member that must be rewound before the barrier gets the checkpoint before it (T17, R20)", () => {
  assertEquals(wants(grantedState(), "closed", true), true);
  assertEquals(wants(opened(), "closed", true), true);
});

Deno.test("one checkpoint is enough for an epoch, and only the primary makes it (T17)", () => {
  assertEquals(wants(opened(), "open", true, { checkpointEpoch: 2 }), false);
  assertEquals(wants(opened(), "open", true, { checkpointEpoch: 1 }), true);
  assertEquals(wants(openState(), "open", true), false);
  assertEquals(wants(opened(), "open", true, { server: cutStandby() }), false);
  const older = { saved: { pledge: 1, epoch: 1 } };
  assertEquals(wants(opened(), "open", true, older), false);
});
