import { assertThrows } from "@std/assert";
import { attemptCommand } from "../../tests/kits/pg/cluster/command_kit.ts";
import { applyAccepted, grantCommand, openState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import { refuseSamePrimary } from "./switchover.ts";

const assertWording = wordingOf(import.meta.url);

Deno.test("refuseSamePrimary() throws with the cause if a switchover ends with the old primary", async (t) => {
  // A switchover from node 1 chooses node 2, which then fails to start accepting connections.
  const switching = attemptCommand({ attempt: { kind: "planned", target: null }, reason: "switchover" });
  const failing = attemptCommand({
    epoch: 3,
    expected: { kind: "granted", epoch: 2 },
    reason: "open_failed",
    detail: { kind: "open_failed", member: 2, text: "No room" },
  });
  const state = applyAccepted(openState(), switching, grantCommand(), failing);

  await assertWording(t, assertThrows(() => refuseSamePrimary(state, 1, { primary: 1 }), Error).message);

  // Any other primary counts as success.
  refuseSamePrimary(state, 1, { primary: 3 });
});
