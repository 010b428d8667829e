// Tests the size limits and the serialization of the replicated cluster state.
//
// The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assertEquals } from "@std/assert";
import { decodeState, encodeState } from "../../../server/ha/state.ts";
import { attemptCommand, registerCommand } from "../../../tests/kits/pg/cluster/command_kit.ts";
import { applyAccepted, copy, grantCommand, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { MAX_GRANTS } from "../epoch.ts";
import { MAX_HISTORY } from "../history.ts";
import { EMPTY_STATE } from "../state.ts";

Deno.test("the oldest grants and history records are dropped at their limits", () => {
  let state = openState();
  for (let epoch = 2; epoch <= MAX_GRANTS + 2; epoch += 1) {
    state = applyAccepted(
      { ...state, rules: state.rules.slice(-1) },
      attemptCommand({ epoch, expected: state.phase as { kind: string; epoch: number } }),
      grantCommand({
        epoch,
        timeline: epoch + 1,
        coverage: "covered",
        sealed: [1, 2, 3].map((id) => ({ ...copy(id), position: { epoch: 1, lsn: 1 } })),
      }),
    );
  }

  assertEquals(state.grants.length, MAX_GRANTS);
  assertEquals(state.grants.at(-1)?.epoch, MAX_GRANTS + 2);
  assertEquals(state.history.length, MAX_HISTORY);
});

Deno.test("states and commands are unchanged by encoding and decoding", () => {
  const states = [EMPTY_STATE, openState(), applyAccepted(openState(), attemptCommand())];
  for (const state of states) {
    assertEquals(decodeState(encodeState(state)), state);
  }
  for (const command of [attemptCommand(), grantCommand(), registerCommand(1)]) {
    assertEquals(JSON.parse(JSON.stringify(command)), command);
  }
});
