// Tests what the Raft leader decides while a primary runs: changes of the sync rule, and switchovers.
//
// - A sync rule says how many (`required`) of which standbys must flush a commit before it is acknowledged.
// - A rule names data directories, not nodes. A clone gives a node a new one, with another "incarnation" number.
// - An epoch is the term of one primary.
//
// By default, node 1 is the primary of epoch 1, nodes 2 and 3 stream from it, and the rule requires one of the two.
// `rule([2], 1)` requires 1 of the standbys [2]. Numbers such as R18 refer to docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import {
  applyAccepted,
  copy as dataDirOf,
  member,
  membersById,
  openState,
  rule,
} from "../../tests/kits/pg/cluster/state_kit.ts";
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

/** The setting in `policyInput()`. The tests use 9000 and 60_000 ms for any time well beyond it. */
const FAILOVER_TIMEOUT_MS = 5000;
const MIB = 1024 * 1024;
/** A node whose process exited 5 ms ago. */
const JUST_EXITED = unheard("gone", 5);

type Proposal = Pick<SyncRule, "required" | "standbys">;

/** With this rule, the primary commits alone. */
const NO_STANDBY_REQUIRED: Proposal = { required: 0, standbys: [] };

function oneOf(...standbys: DataDirId[]): Proposal {
  return { required: 1, standbys };
}

/** How the reports differ from those of a healthy cluster. */
interface Reports {
  readonly primary?: Partial<PrimaryReport>;
  /** By node ID. */
  readonly nodes?: Readonly<Record<number, Observation>>;
}

/** The sync rule that the leader proposes, or null if it does nothing. */
function proposedRule(state: ClusterState, reports: Reports = {}): Proposal | null {
  const command = nextCommand(state, reports);
  if (command === null) return null;
  assert(command.type === "propose_rule", command.type);
  // The proposal must be valid in the state that it was decided on.
  applyAccepted(state, command);
  return { required: command.required, standbys: command.standbys };
}

/** The report of a primary from which just these data directories stream. */
function streamingTo(...dataDirs: DataDirId[]): Pick<PrimaryReport, "standbys"> {
  return { standbys: dataDirs.map((copy) => ({ copy, streaming: true, flushLsn: 100 })) };
}

/** The report of a primary whose only standby, node 2, has been disconnected for that long. */
function withoutNode2For(ms: number): Partial<PrimaryReport> {
  return { standbys: [], absent: [{ id: 2, ms }] };
}

/** A cluster whose only database nodes are the primary and node 2. By default, commits wait for node 2. */
function twoNodes(
  { rules = [rule([2], 1)], mode = "quorum" }: { rules?: SyncRule[]; mode?: SyncMode } = {},
): ClusterState {
  return openState({ mode, members: membersById(member(1), member(2)), rules, lastRule: rules.at(-1)?.number ?? 0 });
}

function withNode3(patch: Parameters<typeof member>[1]): ClusterState {
  return openState({ members: membersById(member(1), member(2), member(3, patch)) });
}

const NODE_2 = dataDirOf(2);
const NODE_3 = dataDirOf(3);
const NODE_4 = dataDirOf(4);

// A change of the rule takes two steps (R18), and both rules are in effect between them (R1). A data directory leaves
// the rule before it is discarded (R4), and its clone does not inherit its place (R3).

Deno.test("the rule of a healthy cluster stays", () => {
  assertEquals(proposedRule(openState()), null);
});

Deno.test("the rule stays when one of two standbys dies", () => {
  const primary = { ...streamingTo(NODE_2), absent: [{ id: 3, ms: 60_000 }] };

  assertEquals(proposedRule(openState(), { primary, nodes: { 3: unheard("gone", 60_000) } }), null);
});

Deno.test("the rule stays when both standbys are disconnected", () => {
  const primary = { standbys: [], absent: [{ id: 2, ms: 9000 }, { id: 3, ms: 9000 }] };

  assertEquals(proposedRule(openState(), { primary, nodes: { 3: unheard("gone", 60_000) } }), null);
});

Deno.test("a standby that needs a clone leaves the rule, whether or not it still streams", () => {
  const nodes = { 3: alive(report(3, { needsClone: true })) };

  assertEquals(proposedRule(openState(), { primary: streamingTo(NODE_2, NODE_3), nodes }), oneOf(NODE_2));
  assertEquals(proposedRule(openState(), { primary: streamingTo(NODE_2), nodes }), oneOf(NODE_2));
});

/** Nodes 4 and 5 have joined, and do not count toward `required` yet. Node 5 never will, because of its tag. */
const GROWING_CLUSTER = openState({
  members: membersById(
    member(1),
    member(2),
    member(3),
    member(4, { counted: false }),
    member(5, { counted: false, tags: { nosync: true } }),
  ),
});

function node4LagsBy(bytes: number): Reports {
  const flushLsn = 9 * MIB;
  const { standbys: others } = streamingTo(NODE_2, NODE_3, dataDirOf(5));
  return {
    primary: { flushLsn, standbys: [...others, { copy: NODE_4, streaming: true, flushLsn: flushLsn - bytes }] },
  };
}

Deno.test("a new standby counts once it lags by at most 1 MiB", () => {
  assertEquals(nextCommand(GROWING_CLUSTER, node4LagsBy(MIB + 1)), null);
  assertEquals(nextCommand(GROWING_CLUSTER, node4LagsBy(MIB)), { type: "count", id: 4 });
});

Deno.test("a new standby enters the rule once it counts", () => {
  const counted = applyAccepted(GROWING_CLUSTER, { type: "count", id: 4 });

  // Four nodes count now, and half of them are required.
  assertEquals(proposedRule(counted, node4LagsBy(MIB)), { required: 2, standbys: [NODE_2, NODE_3, NODE_4] });
});

Deno.test("a cloned standby is in the rule only once its new data directory streams", () => {
  const clone = { id: 3, incarnation: 31 };
  const state = withNode3({ incarnation: clone.incarnation });

  assertEquals(proposedRule(state, { primary: streamingTo(NODE_2, NODE_3) }), oneOf(NODE_2));
  assertEquals(proposedRule(state, { primary: streamingTo(NODE_2, clone) }), oneOf(NODE_2, clone));
});

Deno.test("a standby that is being removed leaves the rule", () => {
  assertEquals(proposedRule(withNode3({ leaving: true })), oneOf(NODE_2));
});

Deno.test("a standby with the nosync tag leaves the rule", () => {
  assertEquals(proposedRule(withNode3({ tags: { nosync: true } })), oneOf(NODE_2));
});

Deno.test("the rule does not change on a primary's report from another epoch", () => {
  // Node 3 would otherwise leave the rule. Outdated reports are ignored (R10).
  assertEquals(proposedRule(withNode3({ leaving: true }), { primary: { epoch: 9 } }), null);
});

Deno.test("the rule does not change while failover is paused", () => {
  // Node 3 would otherwise leave the rule. A pause stops all automatic decisions (R33).
  assertEquals(proposedRule({ ...withNode3({ leaving: true }), paused: true }), null);
});

/** Node 3 is being taken out of the rule. The old rule stays in effect until the change has finished. */
const DROPPING_NODE_3 = openState({ rules: [rule([2, 3], 1), rule([2], 1, { number: 2 })], lastRule: 2 });

Deno.test("a standby does not return to the rule while a change is under way", () => {
  assertEquals(proposedRule(DROPPING_NODE_3, { primary: streamingTo(NODE_2, NODE_3) }), null);
});

Deno.test("a change that cannot finish, because its only standby is disconnected, is superseded", () => {
  assertEquals(proposedRule(DROPPING_NODE_3, { primary: streamingTo(NODE_3) }), oneOf(NODE_2, NODE_3));
});

// Only a cluster of two database nodes may commit without a standby after a failure, and not in strict mode (R6).

Deno.test("the primary continues alone once its only standby has been disconnected for failover_timeout", () => {
  assertEquals(proposedRule(twoNodes(), { primary: withoutNode2For(FAILOVER_TIMEOUT_MS - 1) }), null);
  assertEquals(proposedRule(twoNodes(), { primary: withoutNode2For(FAILOVER_TIMEOUT_MS) }), NO_STANDBY_REQUIRED);
});

Deno.test("the primary continues alone at once if the process of its only standby has exited", () => {
  const reports = { primary: withoutNode2For(5), nodes: { 2: JUST_EXITED } };

  assertEquals(proposedRule(twoNodes(), reports), NO_STANDBY_REQUIRED);
});

Deno.test("in strict mode, the primary keeps waiting for its only standby", () => {
  const reports = { primary: withoutNode2For(9000), nodes: { 2: JUST_EXITED } };

  assertEquals(proposedRule(twoNodes({ mode: "strict" }), reports), null);
});

Deno.test("an only standby that is cut off from the primary is dropped instead of promoted", () => {
  // A standby that cannot reach the primary for this long would otherwise cause a failover (R40).
  const cutOff = { streaming: false, refused: false, silentMs: FAILOVER_TIMEOUT_MS, unreachedMs: FAILOVER_TIMEOUT_MS };
  const standby = alive(report(2, { following: { epoch: 1, upstream: 1, ...cutOff } }));
  // The standby's timeout has expired before the primary's.
  const primary = withoutNode2For(FAILOVER_TIMEOUT_MS - 500);

  assertEquals(proposedRule(twoNodes(), { primary, nodes: { 2: standby } }), NO_STANDBY_REQUIRED);
});

Deno.test("a stalled primary keeps the standby that could replace it in the rule", () => {
  // A stalled primary runs, but its test commits do not finish.
  const stalled = { ...withoutNode2For(FAILOVER_TIMEOUT_MS), isStalled: true } as const;

  assertEquals(proposedRule(twoNodes(), { primary: stalled }), null);
  assertEquals(proposedRule(twoNodes(), { primary: { ...stalled, isUnresponsive: true } }), null);
});

Deno.test("a stalled primary drops a standby whose process has exited", () => {
  const stalled = { ...withoutNode2For(FAILOVER_TIMEOUT_MS), isStalled: true } as const;

  assertEquals(proposedRule(twoNodes(), { primary: stalled, nodes: { 2: JUST_EXITED } }), NO_STANDBY_REQUIRED);
});

// R37: the lock that blocks the primary's queries may belong to a commit that waits for this standby.
Deno.test("a streaming standby joins the rule of an unresponsive primary, unless that commits alone", () => {
  const primary = { ...streamingTo(), isUnresponsive: true } as const;

  assertEquals(proposedRule(twoNodes({ rules: [rule([], 1)] }), { primary }), oneOf(NODE_2));
  assertEquals(proposedRule(twoNodes({ rules: [rule([], 0)] }), { primary }), null);
});

Deno.test("a primary that commits alone requires its standby again only once that has caught up", () => {
  const alone = twoNodes({ rules: [rule([], 0)] });

  assertEquals(proposedRule(alone, { primary: withoutNode2For(5), nodes: { 2: JUST_EXITED } }), null);
  assertEquals(proposedRule(alone, { primary: withoutNode2For(5) }), null);
  assertEquals(proposedRule(alone, { primary: streamingTo(NODE_2) }), oneOf(NODE_2));
});

/** The primary has committed alone, and node 2 is being added back to the rule. */
const ADDING_NODE_2 = twoNodes({ rules: [rule([], 0), rule([2], 1, { number: 2 })] });
const DROP_NODE_2 = { type: "propose_rule", epoch: 1, replaces: 2, ...NO_STANDBY_REQUIRED } as const;

Deno.test("a standby that dies while it is being added back to the rule is dropped, and only once", () => {
  const reports = { primary: withoutNode2For(FAILOVER_TIMEOUT_MS) };

  assertEquals(proposedRule(ADDING_NODE_2, reports), NO_STANDBY_REQUIRED);
  assertEquals(proposedRule(applyAccepted(ADDING_NODE_2, DROP_NODE_2), reports), null);
});

Deno.test("a standby that was dropped again is not taken to have every acknowledged commit", () => {
  const { rules } = applyAccepted(ADDING_NODE_2, DROP_NODE_2);
  const survivors = [{ ...NODE_2, position: { epoch: 1, lsn: 100 } }];

  // A rule is "covered" by nodes that are sure to have every commit that was acknowledged under it.
  const hasEveryCommit = rules.every((syncRule) => isCovered(syncRule, survivors));

  assertEquals(hasEveryCommit, false);
});

/** A new cluster of two nodes. Commits wait for node 2, which has no data directory yet. */
const AWAITING_FIRST_STANDBY = openState({
  phase: { kind: "granted", epoch: 1 },
  members: membersById(member(1), member(2, { incarnation: null })),
  rules: [rule([], 1)],
});

Deno.test("a new primary waits for its first standby as long as that node reports", () => {
  assertEquals(proposedRule(AWAITING_FIRST_STANDBY, { primary: withoutNode2For(60_000) }), null);
});

Deno.test("a new primary continues alone if its first standby dies before it has a data directory", () => {
  for (const deadNode of [JUST_EXITED, unheard("silent", FAILOVER_TIMEOUT_MS)]) {
    const reports = { primary: withoutNode2For(60_000), nodes: { 2: deadNode } };

    assertEquals(proposedRule(AWAITING_FIRST_STANDBY, reports), NO_STANDBY_REQUIRED);
  }
});

Deno.test("in strict mode, a new primary waits even for a first standby that has died", () => {
  const reports = { primary: withoutNode2For(60_000), nodes: { 2: JUST_EXITED } };

  assertEquals(proposedRule({ ...AWAITING_FIRST_STANDBY, mode: "strict" }, reports), null);
});

Deno.test("in strict mode, commits keep waiting when the only standby leaves the rule for a clone", () => {
  const reports = { primary: { standbys: [] }, nodes: { 2: alive(report(2, { needsClone: true })) } };

  assertEquals(proposedRule(twoNodes({ mode: "strict" }), reports), { required: 1, standbys: [] });
});

Deno.test("in strict mode, the clone of the only standby enters the rule once it streams", () => {
  const clone = { id: 2, incarnation: 21 };
  const cloned = applyAccepted(
    twoNodes({ mode: "strict" }),
    { type: "propose_rule", epoch: 1, replaces: 1, standbys: [], required: 1 },
    // Registers the clone as the data directory of node 2.
    { type: "enter", ...clone, replaces: NODE_2.incarnation, epoch: 1 },
  );

  assertEquals(proposedRule(cloned, { primary: { standbys: [] } }), null);
  assertEquals(proposedRule(cloned, { primary: streamingTo(clone) }), oneOf(clone));
});

Deno.test("the synchronous mode off requires no standby", () => {
  // That is all that this mode means (R30).
  assertEquals(proposedRule(openState({ mode: "off" })), NO_STANDBY_REQUIRED);
});

Deno.test("the standbys return to the rule when the synchronous mode is no longer off", () => {
  const turnedOn = openState({ mode: "quorum", rules: [rule([], 0)] });

  assertEquals(proposedRule(turnedOn), oneOf(NODE_2, NODE_3));
});

/** Switchover 1, to node 3, has been requested (R32). A node reports that number once it has prepared for it. */
const SWITCHING_OVER = applyAccepted(openState(), { type: "switchover", epoch: 1, target: 3 });
const PREPARED_PRIMARY = { switchover: 1 };

Deno.test("a switchover waits for the primary to prepare for it", () => {
  const preparedForAnother = { switchover: 9 };

  assertEquals(nextCommand(SWITCHING_OVER), null);
  assertEquals(nextCommand(SWITCHING_OVER, { primary: preparedForAnother }), null);
});

Deno.test("a switchover waits for its target to prepare for it", () => {
  assertEquals(nextCommand(SWITCHING_OVER, { primary: PREPARED_PRIMARY }), null);
});

Deno.test("a switchover begins once the primary and the target are prepared", () => {
  const nodes = { 3: alive(report(3, { readyForSwitchover: 1 })) };

  const command = nextCommand(SWITCHING_OVER, { primary: PREPARED_PRIMARY, nodes });

  assert(command?.type === "attempt");
  assertEquals(command.attempt, { kind: "planned", target: 3 });
  applyAccepted(SWITCHING_OVER, command);
});

Deno.test("a switchover is cancelled when its target dies", () => {
  const command = nextCommand(SWITCHING_OVER, { primary: PREPARED_PRIMARY, nodes: { 3: JUST_EXITED } });

  assertEquals(command, { type: "cancel_switchover", epoch: 1, number: 1 });
});

/** The leader's command after a switchover has waited for a router, which gives its sessions `patienceMs` to pause. */
function commandAfterRouterWait(
  { waitedMs, patienceMs }: { waitedMs: number; patienceMs: number },
): ClusterCommand | null {
  const router = { stop: "switchover 1", stage: "waiting", patienceMs } as const;
  const observations = {
    1: alive(primaryReport(PREPARED_PRIMARY)),
    2: alive(report(2)),
    3: alive(report(3, { router })),
  };
  return decide(SWITCHING_OVER, policyInput(observations, { phaseMs: waitedMs })).command;
}

Deno.test("a switchover that has not begun after 45 s is cancelled", () => {
  assertEquals(commandAfterRouterWait({ waitedMs: 45_000, patienceMs: 6000 })?.type, "cancel_switchover");
});

Deno.test("a switchover is cancelled later if a router needs more time for its sessions", () => {
  // The limit is half of the 45 s plus the router's time, if that is longer. Here, it is 122.5 s.
  assertEquals(commandAfterRouterWait({ waitedMs: 100_000, patienceMs: 100_000 }), null);
  assertEquals(commandAfterRouterWait({ waitedMs: 130_000, patienceMs: 100_000 })?.type, "cancel_switchover");
});

Deno.test("a node that has left the Raft group is taken out of the rule before it is forgotten", () => {
  const observations = { 1: alive(primaryReport(streamingTo(NODE_2))), 2: alive(report(2)) };
  const withoutNode3 = policyInput(observations, { raftMembers: [1, 2] });
  // A wiped machine may rejoin under the same ID as soon as the removal has begun. That must not stop the removal.
  const rejoined = policyInput(observations, { raftMembers: [1, 2, 3] });

  // Each step applies the next command of the leader.
  const leave = decide(openState(), withoutNode3).command;
  assert(leave?.type === "leave");
  const leaving = applyAccepted(openState(), leave);

  const proposal = decide(leaving, rejoined).command;
  assert(proposal?.type === "propose_rule");
  const released = applyAccepted(leaving, proposal, { type: "retire_rules", epoch: 1, primary: dataDirOf(1), rule: 2 });

  const forget = decide(released, rejoined).command;
  assert(forget?.type === "forget");
  const forgotten = applyAccepted(released, forget);

  assertEquals([...forgotten.members.keys()], [1, 2]);
  assertEquals(decide(forgotten, withoutNode3).command, null);
});

/** What `decide()` does next, or null for nothing. */
function nextCommand(state: ClusterState, { primary, nodes }: Reports = {}): ClusterCommand | null {
  const observations = { 1: alive(primaryReport(primary)), 2: alive(report(2)), 3: alive(report(3)), ...nodes };
  const raftMembers = [...state.members.keys()];
  return decide(state, policyInput(observations, { raftMembers })).command;
}
