import { assertThrows } from "@std/assert";
import { applyAccepted, grantCommand, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { attemptCommand } from "../../../tests/kits/pg/cluster/command_kit.ts";
import { refuseSamePrimary } from "./operator_requests.ts";

Deno.test("a switchover after which the old primary serves again has failed, and says why", () => {
  const switching = attemptCommand({ attempt: { kind: "planned", target: null }, reason: "switchover" });
  const failing = attemptCommand({
    epoch: 3,
    expected: { kind: "granted", epoch: 2 },
    reason: "open_failed",
    detail: { kind: "open_failed", member: 2, text: "No room" },
  });
  const state = applyAccepted(openState(), switching, grantCommand(), failing);

  assertThrows(() => refuseSamePrimary(state, 1, { primary: 1 }), Error, "is the primary again: node 2 can't open");
  refuseSamePrimary(state, 1, { primary: 3 });
});
