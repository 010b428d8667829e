// Tests how the outcome of a switchover is judged. An epoch is the tenure of one primary; node 1 has the first.

import { assertStringIncludes, assertThrows } from "@std/assert";
import type { ClusterState } from "../../pg/cluster/mod.ts";
import { attemptCommand } from "../../tests/kits/pg/cluster/command_kit.ts";
import { applyAccepted, grantCommand, openState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { refuseSamePrimary } from "./switchover.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

const EPOCH_BEFORE_SWITCHOVER = 1;

/** A switchover has chosen node 2, which has then failed to start accepting connections. */
function stateAfterFailedPromotion(): ClusterState {
  const beginSwitchover = attemptCommand({ attempt: { kind: "planned", target: null }, reason: "switchover" });
  const chooseNode2 = grantCommand({ epoch: 2 });
  // Giving up on epoch 2 begins the search for the primary of epoch 3.
  const giveUpOnNode2 = attemptCommand({
    epoch: 3,
    expected: { kind: "granted", epoch: 2 },
    reason: "open_failed",
    detail: { kind: "open_failed", member: 2, text: "No room" },
  });
  return applyAccepted(openState(), beginSwitchover, chooseNode2, giveUpOnNode2);
}

Deno.test("refuseSamePrimary() throws with the cause if a switchover ends with the old primary", async (t) => {
  const state = stateAfterFailedPromotion();

  const error = assertThrows(() => refuseSamePrimary(state, EPOCH_BEFORE_SWITCHOVER, { primary: 1 }), Error);

  assertStringIncludes(error.message, "node 1 is the primary again");
  assertStringIncludes(error.message, "node 2 could not start accepting connections: No room");
  await assertWording(t, error.message);
});

Deno.test("refuseSamePrimary() accepts any other primary, even if it was not the first choice", () => {
  const state = stateAfterFailedPromotion();

  refuseSamePrimary(state, EPOCH_BEFORE_SWITCHOVER, { primary: 3 });
});
