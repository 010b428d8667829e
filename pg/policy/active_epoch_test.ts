// Tests what the Raft leader decides while a primary runs: changes of the sync rule, and switchovers.
//
// In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and 3. `copy(id)` identifies a node's data
// directory (incarnation 10 * id by default), and `rule(standbys, k)` is a sync rule. `alive(report)` is a node whose
// agent reports, and `unheard(kind, ms)` one whose process has exited ("gone") or has been unreachable ("silent") for
// that long. `failover_timeout` is 5 s. The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in
// the glossary of docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import { applyAccepted, copy, member, membersById, openState, rule } from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, primaryReport, report, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import {
  type ClusterCommand,
  type ClusterState,
  type DataDirId,
  isCovered,
  type SyncMode,
  type SyncRule,
} from "../cluster/mod.ts";
import { decide } from "./decide.ts";
import type { Observation } from "./decision.ts";
import type { PrimaryReport } from "./report/replication.ts";

type Others = Readonly<Record<number, Observation>>;

/** The leader's next command. `primary` and `others` override the reports of a healthy cluster. */
function commandOf(
  state: ClusterState,
  primary: Partial<PrimaryReport> = {},
  others: Others = {},
): ClusterCommand | null {
  const observations = { 1: alive(primaryReport(primary)), 2: alive(report(2)), 3: alive(report(3)), ...others };
  const raftMembers = [...state.members.keys()];
  return decide(state, policyInput(observations, { raftMembers })).command;
}

/** The sync rule that the leader proposes, as k and the standbys, or null if it proposes none. */
function proposedRule(
  state: ClusterState,
  primary: Partial<PrimaryReport> = {},
  others: Others = {},
): readonly [number, readonly DataDirId[]] | null {
  const command = commandOf(state, primary, others);
  if (command === null) return null;
  assert(command.type === "propose_rule", command.type);
  // The proposal must be valid in the state that it was decided on.
  applyAccepted(state, command);
  return [command.required, command.standbys];
}

function streaming(...copies: readonly (number | DataDirId)[]): PrimaryReport["standbys"] {
  return copies.map((entry) => ({
    copy: typeof entry === "number" ? copy(entry) : entry,
    streaming: true,
    flushLsn: 100,
  }));
}

/** Nodes 1 and 2, and witnesses; node 1 is the primary under the rules. */
function twoNodes(rules: readonly SyncRule[] = [rule([2], 1)], mode: SyncMode = "quorum"): ClusterState {
  return openState({ mode, members: membersById(member(1), member(2)), rules, lastRule: rules.at(-1)?.number ?? 0 });
}

Deno.test("a member that must discard its data directory leaves the rule, even while it streams (R4)", () => {
  const needsClone = { 3: alive(report(3, { needsClone: true })) };
  const observations = { standbys: streaming(2, 3) };

  assertEquals(proposedRule(openState(), observations, needsClone), [1, [copy(2)]]);
});

Deno.test("a rule that matches the membership stays, whichever member dies (R1, R18)", () => {
  assertEquals(proposedRule(openState()), null);

  const dead = { 3: unheard("gone", 60_000) };
  const absent = { standbys: streaming(2), absent: [{ id: 3, ms: 60_000 }] };

  assertEquals(proposedRule(openState(), absent, dead), null);

  const all = { standbys: [], absent: [{ id: 2, ms: 9000 }, { id: 3, ms: 9000 }] };
  assertEquals(proposedRule(openState(), all, dead), null);
});

Deno.test("a new member counts once it has caught up, and only then enters the rule (R4, R18)", () => {
  const state = openState({
    members: membersById(
      member(1),
      member(2),
      member(3),
      member(4, { counted: false }),
      member(5, { counted: false, tags: { nosync: true } }),
    ),
  });
  const behind = (
    bytes: number,
  ): PrimaryReport["standbys"] => [...streaming(2, 3, 5), {
    copy: copy(4),
    streaming: true,
    flushLsn: (9 << 20) - bytes,
  }];
  const flushLsn = 9 << 20;

  // A standby has caught up when it lags by at most 1 MiB.
  const standbys = behind((1 << 20) + 1);
  assertEquals(commandOf(state, { flushLsn, standbys }), null);

  const near = behind(1 << 20);
  assertEquals(commandOf(state, { flushLsn, standbys: near }), { type: "count", id: 4 });

  const counted = applyAccepted(state, { type: "count", id: 4 });
  const [k, copies] = proposedRule(counted, { flushLsn, standbys: near }) ?? [];

  assertEquals([k, copies], [2, [copy(2), copy(3), copy(4)]]);
});

Deno.test("another data directory of a member is no part of the rule before it has caught up (R3, R4)", () => {
  const state = openState({ members: membersById(member(1), member(2), member(3, { incarnation: 31 })) });
  assertEquals(proposedRule(state, { standbys: streaming(2, 3) }), [1, [copy(2)]]);

  const both = { standbys: streaming(2, copy(3, 31)) };
  assertEquals(proposedRule(state, both), [1, [copy(2), copy(3, 31)]]);
});

Deno.test("a data directory that will be discarded leaves the rule first (R4)", () => {
  const needsClone = { 3: alive(report(3, { needsClone: true })) };
  assertEquals(proposedRule(openState(), { standbys: streaming(2) }, needsClone), [1, [copy(2)]]);
});

Deno.test("a member that is leaving or tagged nosync is taken out of the rule (R18)", () => {
  for (const patch of [{ leaving: true }, { tags: { nosync: true } }]) {
    const state = openState({ members: membersById(member(1), member(2), member(3, patch)) });
    assertEquals(proposedRule(state), [1, [copy(2)]]);
  }
});

Deno.test("the rule changes only on reports of this epoch's primary, and not during a pause (R10, R33)", () => {
  const leaving = openState({ members: membersById(member(1), member(2), member(3, { leaving: true })) });
  assert(proposedRule(leaving) !== null);
  assertEquals(proposedRule(leaving, { epoch: 9 }), null);
  assertEquals(proposedRule({ ...leaving, paused: true }), null);
});

Deno.test("one rule change runs at a time, unless it can't finish (R18)", () => {
  const rules = [rule([2, 3], 1), rule([2], 1, { number: 2 })];
  const state = openState({ rules, lastRule: 2 });

  // Node 3 would like to come back; the change under way goes first.
  assertEquals(proposedRule(state), null);
  assertEquals(proposedRule(state, { standbys: streaming(3) }), [1, [copy(2), copy(3)]]);
});

Deno.test("with two database nodes, the primary continues alone in quorum mode and waits in strict mode (R6)", () => {
  const absent = (ms: number): Partial<PrimaryReport> => ({ standbys: [], absent: [{ id: 2, ms }] });
  const gone = { 2: unheard("gone", 5) };

  assertEquals(proposedRule(twoNodes(), absent(4999)), null);
  assertEquals(proposedRule(twoNodes(), absent(5000)), [0, []]);
  assertEquals(proposedRule(twoNodes(), absent(5), gone), [0, []]);
  assertEquals(proposedRule(twoNodes(undefined, "strict"), absent(9000), gone), null);
});

Deno.test("of two database nodes, a standby that is cut off is dropped instead of promoted (R6, R40)", () => {
  const following = { epoch: 1, upstream: 1, streaming: false, silentMs: 5000, refused: false, unreachedMs: 5000 };
  const absent = { standbys: [], absent: [{ id: 2, ms: 4500 }] };

  assertEquals(proposedRule(twoNodes(), absent, { 2: alive(report(2, { following })) }), [0, []]);
});

Deno.test("a stalled primary keeps the standby that could replace it in the rule (R6)", () => {
  const stalled = { isStalled: true, standbys: [], absent: [{ id: 2, ms: 5000 }] } as const;
  assertEquals(proposedRule(twoNodes(), stalled), null);
  assertEquals(proposedRule(twoNodes(), { ...stalled, isUnresponsive: true }), null);
  assertEquals(proposedRule(twoNodes(), stalled, { 2: unheard("gone", 5) }), [0, []]);
});

Deno.test("the degraded rule goes back to one standby when it has caught up (R6)", () => {
  const degraded = twoNodes([rule([], 0)]);
  const gone = { 2: unheard("gone", 5) };
  const absent = { standbys: [], absent: [{ id: 2, ms: 5 }] };

  assertEquals(proposedRule(degraded, absent, gone), null);
  assertEquals(proposedRule(degraded, absent), null);
  assertEquals(proposedRule(degraded, { standbys: streaming(2) }), [1, [copy(2)]]);
});

Deno.test("a standby that dies while it is being added back to the rule does not block writes (R6, R18)", () => {
  const returning = twoNodes([rule([], 0), rule([2], 1, { number: 2 })]);
  const absent = { standbys: [], absent: [{ id: 2, ms: 5000 }] };

  assertEquals(proposedRule(returning, absent), [0, []]);

  const again = applyAccepted(returning, { type: "propose_rule", epoch: 1, replaces: 2, standbys: [], required: 0 });
  // Only the primary is certain to have the commits that it acknowledged alone (R1).
  assert(again.rules.some((entry) => !isCovered(entry, [{ ...copy(2), position: { epoch: 1, lsn: 100 } }])));
  assertEquals(proposedRule(again, absent), null);
});

Deno.test("one of two initial members continues alone if the other dies before it has a data directory (R6)", () => {
  const state = openState({
    phase: { kind: "granted", epoch: 1 },
    members: membersById(member(1), member(2, { incarnation: null })),
    rules: [rule([], 1)],
  });
  const none = { standbys: [], absent: [{ id: 2, ms: 60_000 }] };

  assertEquals(proposedRule(state, none), null);
  assertEquals(proposedRule(state, none, { 2: unheard("gone", 5) }), [0, []]);
  assertEquals(proposedRule(state, none, { 2: unheard("silent", 5000) }), [0, []]);

  const strict: ClusterState = { ...state, mode: "strict" };
  assertEquals(proposedRule(strict, none, { 2: unheard("gone", 5) }), null);
});

Deno.test("in mode strict a standby that must clone is replaced by its new data directory (R4, R6)", () => {
  const state = twoNodes(undefined, "strict");
  const needsClone = { 2: alive(report(2, { needsClone: true })) };
  const none = { standbys: [] };

  assertEquals(proposedRule(state, none, needsClone), [1, []]);

  const entered = applyAccepted(state, { type: "propose_rule", epoch: 1, replaces: 1, standbys: [], required: 1 }, {
    type: "enter",
    id: 2,
    incarnation: 21,
    replaces: 20,
    epoch: 1,
  });

  assertEquals(proposedRule(entered, none), null);

  const back = { standbys: streaming(copy(2, 21)) };
  assertEquals(proposedRule(entered, back), [1, [copy(2, 21)]]);
});

Deno.test("mode off requires no standby, and leaving it requires those that have caught up (R30)", () => {
  assertEquals(proposedRule(openState({ mode: "off" })), [0, []]);

  const off = openState({ rules: [rule([], 0)] });
  assertEquals(proposedRule(off), [1, [copy(2), copy(3)]]);
});

Deno.test("a switchover begins after the checkpoint, and is dropped when its target is gone (R32)", () => {
  const state = applyAccepted(openState(), { type: "switchover", epoch: 1, target: 3 });
  assertEquals(commandOf(state), null);
  assertEquals(commandOf(state, { switchover: 9 }), null);
  assertEquals(commandOf(state, { switchover: 1 }), null);

  const ready = alive(report(3, { readyForSwitchover: 1 }));
  const command = commandOf(state, { switchover: 1 }, { 3: ready });

  assert(command?.type === "attempt");
  assertEquals(command.attempt, { kind: "planned", target: 3 });

  applyAccepted(state, command);
  assertEquals(commandOf(state, { switchover: 1 }, { 3: unheard("gone", 5) }), {
    type: "cancel_switchover",
    epoch: 1,
    number: 1,
  });
});

Deno.test("a switchover is not cancelled while a router still needs time for its sessions (R32)", () => {
  const state = applyAccepted(openState(), { type: "switchover", epoch: 1, target: 3 });
  const typeAfter = (phaseMs: number, patienceMs: number): string | undefined => {
    const router = { stop: "switchover 1", stage: "waiting", patienceMs } as const;
    const observations = {
      1: alive(primaryReport({ standbys: streaming(2, 3), switchover: 1 })),
      2: alive(report(2)),
      3: alive(report(3, { router })),
    };
    return decide(state, policyInput(observations, { phaseMs })).command?.type;
  };

  assertEquals(typeAfter(45_000, 6000), "cancel_switchover");
  assertEquals(typeAfter(100_000, 100_000), undefined);
  assertEquals(typeAfter(130_000, 100_000), "cancel_switchover");
});

Deno.test("a member that left the group leaves the rule, and is forgotten then (R18)", () => {
  const observations = { 1: alive(primaryReport({ standbys: streaming(2) })), 2: alive(report(2)) };
  const next = (state: ClusterState): ClusterCommand | null =>
    // A wiped machine is back under the same ID as soon as the removal has begun.
    decide(state, policyInput(observations, { raftMembers: state.members.get(3)?.leaving ? [1, 2, 3] : [1, 2] }))
      .command;
  let state = openState();
  const types: string[] = [];

  for (let command = next(state); command; command = next(state)) {
    types.push(command.type);
    state = applyAccepted(state, command);
    if (command.type !== "propose_rule") continue;
    state = applyAccepted(state, { type: "retire_rules", epoch: 1, primary: copy(1), rule: state.lastRule });
  }

  assertEquals(types, ["leave", "propose_rule", "forget"]);
  assertEquals([...state.members.keys()], [1, 2]);
});
