// Tests the size limits and the serialization of the replicated cluster state.
//
// An epoch is the term of one primary. A failover is an `attempt` command, which ends an epoch, and a `grant` command,
// which gives the next one to a node. The state keeps a list of the grants, and a history for users.

import { assertEquals } from "@std/assert";
import { decodeState, encodeState } from "../../../server/ha/state.ts";
import { attemptCommand, registerCommand } from "../../../tests/kits/pg/cluster/command_kit.ts";
import { applyAccepted, copy as dataDirOf, grantCommand, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { MAX_GRANTS } from "../epoch.ts";
import { MAX_HISTORY } from "../history.ts";
import { type ClusterState, EMPTY_STATE } from "../state.ts";

/** Runs one failover after another among three nodes, until `lastEpoch` is granted. */
function failOverUntil(lastEpoch: number): ClusterState {
  // A grant lists the nodes that have reported the end of their WAL. With all three, it is always accepted.
  const sealed = [1, 2, 3].map((id) => ({ ...dataDirOf(id), position: { epoch: 1, lsn: 1 } }));
  let state = openState();
  for (let epoch = 2; epoch <= lastEpoch; epoch += 1) {
    const attempt = attemptCommand({ epoch, expected: { kind: state.phase.kind, epoch: epoch - 1 } });
    const grant = grantCommand({ epoch, timeline: epoch + 1, sealed });
    // No epoch gets far enough to retire older lists of synchronous standbys, so that is done here.
    state = applyAccepted({ ...state, rules: state.rules.slice(-1) }, attempt, grant);
  }
  return state;
}

Deno.test("the oldest grants are dropped at the limit", () => {
  // Any number above the limit will do.
  const lastEpoch = MAX_GRANTS + 2;

  const { grants } = failOverUntil(lastEpoch);

  assertEquals(grants.length, MAX_GRANTS);
  assertEquals(grants.at(-1)?.epoch, lastEpoch);
});

Deno.test("the history does not grow beyond its limit", () => {
  const { history } = failOverUntil(Math.max(MAX_GRANTS, MAX_HISTORY) + 2);

  assertEquals(history.length, MAX_HISTORY);
});

Deno.test("a state is unchanged by encoding and decoding", () => {
  const failingOver = applyAccepted(openState(), attemptCommand());

  for (const state of [EMPTY_STATE, openState(), failingOver]) {
    assertEquals(decodeState(encodeState(state)), state);
  }
});

Deno.test("a command is unchanged by a round trip through JSON", () => {
  for (const command of [attemptCommand(), grantCommand(), registerCommand(1)]) {
    assertEquals(JSON.parse(JSON.stringify(command)), command);
  }
});
