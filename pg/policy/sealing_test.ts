// Tests what the Raft leader decides during a failover or a switchover.
//
// Each node first seals: it stops receiving WAL and reports its final LSN. `membersSealedAt()` maps node IDs to those
// LSNs. The leader then waits, orders a catch-up (one node fetches WAL from another), or grants the next epoch (the
// term of a primary) to a winner. A sync rule, `rule(standbys, required)`, says which standbys had to confirm each
// commit. The sealed nodes cover it if one of them is certain to have every such commit.
//
// By default node 1 was the primary of epoch 1, and needed one of nodes 2 and 3. `copy(id)` is the data directory that
// is registered for a node. Its ID, the incarnation, is ten times the node's.
//
// `alive(report(3))` is a running node 3 that has not sealed. Numbers such as R2 refer to the rules and traps in
// docs/internals/rules.md.

import { assert, assertEquals, assertGreater } from "@std/assert";
import {
  applyAccepted,
  copy,
  grantAt,
  member,
  membersById,
  rule,
  sealingState,
} from "../../tests/kits/pg/cluster/state_kit.ts";
import {
  alive,
  policyInput,
  primaryReport,
  report,
  sealedReport,
  unheard,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import { fiveNodes, membersSealedAt, type ObservedMembers, outcome } from "../../tests/kits/pg/policy/sealing_kit.ts";
import type { AttemptKind, ClusterState, DatabaseNode, GrantCommand } from "../cluster/mod.ts";
import { decide } from "./decide.ts";
import type { Observation } from "./decision.ts";
import type { AgentReport } from "./report/agent_report.ts";

/** A node whose process has just exited. */
const DOWN = unheard("gone", 5);

const NOFAILOVER = { tags: { nofailover: true } };

/** The next primary, the node that must catch up (null cancels a catch-up), or the reason to wait. */
type Decision = { grantTo: number | null } | { catchUp: number | null } | { wait: string | null };

/** The leader's decision `phaseMs` after the start. By default that is after every limited wait in this file. */
function decision(nodes: ObservedMembers, state = sealingState(), { phaseMs } = { phaseMs: 10_000 }): Decision {
  const [kind, id] = outcome(nodes, state, phaseMs);
  if (kind === "grant") return { grantTo: id };
  return kind === "catch_up" ? { catchUp: id } : { wait: kind };
}

const EPOCH_2_RULE = rule([1, 3], 1, { number: 2, epoch: 2, primary: copy(2) });

// R2: the leader grants an epoch only when the sealed nodes cover every sync rule in effect.

Deno.test("no epoch is granted while an unsealed standby may be the only one with some commit", () => {
  assertEquals(decision({}), { wait: "uncovered" });
  assertEquals(decision(membersSealedAt({ 2: 100 })), { wait: "uncovered" });
});

Deno.test("the standby with the most WAL wins once both have sealed", () => {
  assertEquals(decision(membersSealedAt({ 2: 100, 3: 90 })), { grantTo: 2 });
});

Deno.test("the old primary's seal alone covers its sync rule", () => {
  assertEquals(decision(membersSealedAt({ 1: 100 })), { grantTo: 1 });
});

Deno.test("every sync rule in effect must be covered", () => {
  // Node 1 covers the first rule as its primary. The second, of node 2 as the primary, needs both nodes 1 and 3.
  const state = secondFailover({ rules: [rule([2, 3], 1), EPOCH_2_RULE] });
  const position = { epoch: 1, lsn: 100 };

  assertEquals(decision({ 1: sealedAgain(1, position) }, state), { wait: "uncovered" });
  assertEquals(decision({ 1: sealedAgain(1, position), 3: sealedAgain(3, position) }, state), { grantTo: 1 });
});

// A seal counts only for this failover (R10), with a position (R11), and from the data directory in the rule (R3).
const INVALID_SEALS: Record<string, Partial<AgentReport>> = {
  "is sealed for an earlier epoch": { sealed: 1 },
  "is not sealed": { sealed: 0 },
  "has no WAL position": { position: null },
  "has no data directory": { incarnation: null },
  "has another data directory than the sync rule names": { incarnation: 31 },
};

for (const [flaw, patch] of Object.entries(INVALID_SEALS)) {
  Deno.test(`a standby covers nothing if it ${flaw}`, () => {
    const nodes = { ...membersSealedAt({ 2: 100 }), 3: alive(sealedReport(3, 90, patch)) };

    assertEquals(decision(nodes), { wait: "uncovered" });
  });
}

/** The failover after node 1 has also been the primary of epoch 2. */
const AFTER_NODE_1_TWICE = secondFailover({
  grants: [grantAt(1), grantAt(2)],
  rules: [rule([2, 3], 1, { number: 2, epoch: 2 })],
});

Deno.test("a standby without a WAL position counts as sealed only for epochs that it never followed", () => {
  // `followed` is the last epoch in which node 2 may have confirmed commits. The rule to cover is that of epoch 2.
  const node3 = sealedAgain(3, { epoch: 2, lsn: 50 });

  assertEquals(decision({ 2: sealedAgain(2, null, { followed: 1 }), 3: node3 }, AFTER_NODE_1_TWICE), { grantTo: 3 });
  assertEquals(
    decision({ 2: sealedAgain(2, null, { followed: 2 }), 3: node3 }, AFTER_NODE_1_TWICE),
    { wait: "uncovered" },
  );
});

Deno.test("a standby without a WAL position does not cover a sync rule alone", () => {
  assertEquals(decision({ 2: sealedAgain(2, null, { followed: 1 }) }, AFTER_NODE_1_TWICE), { wait: "uncovered" });
});

// R30: such a primary commits alone, so only its own seal covers its rule.
Deno.test("synchronous mode off grants only after the old primary has sealed, however long it is down", () => {
  const state = sealingState({ mode: "off", rules: [rule([], 0)] });
  const downMs = 900_000;
  const primaryDown = { ...membersSealedAt({ 2: 100, 3: 100 }), 1: unheard("gone", downMs, primaryReport()) };

  assertEquals(decision(primaryDown, state, { phaseMs: downMs }), { wait: "uncovered" });
  assertEquals(decision(membersSealedAt({ 1: 100, 2: 100, 3: 100 }), state), { grantTo: 1 });
});

Deno.test("a node in maintenance helps to cover the sync rule, but does not win", () => {
  const state = sealingState({ members: membersWith(member(2, { maintenance: true })) });

  assertEquals(decision(membersSealedAt({ 2: 100, 3: 100 }), state), { grantTo: 3 });
});

// R18: a node that is being removed leaves the sync rule first.
Deno.test("a node that is leaving does not win", () => {
  const state = sealingState({ members: membersWith(member(2, { leaving: true })) });

  assertEquals(decision(membersSealedAt({ 2: 100, 3: 100 }), state), { grantTo: 3 });
});

/** Node 2 with a fresh clone, which is not registered yet. */
const UNREGISTERED_CLONE = alive(sealedReport(2, 100, { incarnation: 21 }));

Deno.test("an unregistered clone does not win", () => {
  // Node 1 may not win either, so node 3 must fetch the WAL that it lacks.
  const state = sealingState({ members: membersWith(member(1, NOFAILOVER)) });

  assertEquals(decision({ ...membersSealedAt({ 1: 100, 3: 90 }), 2: UNREGISTERED_CLONE }, state), { catchUp: 3 });
});

// R52: a read replica never wins, and is left out if the other nodes cover the rule.
Deno.test("a read replica's WAL is fetched only if a sync rule still names it", () => {
  const members = membersWith({ ...member(4), isReplica: true });
  const unnamed = sealingState({ members });
  const named = sealingState({ members, rules: [rule([2, 3, 4], 2)] });

  assertEquals(decision(membersSealedAt({ 2: 80, 3: 70, 4: 100 }), unnamed), { grantTo: 2 });
  assertEquals(decision(membersSealedAt({ 2: 80, 4: 100 }), named), { catchUp: 2 });
});

const NODE_3_MAY_NOT_WIN = sealingState({ members: membersWith(member(3, NOFAILOVER)) });
const CATCH_UP_FROM_3 = {
  type: "catch_up",
  epoch: 2,
  catchUp: { source: copy(3), target: copy(2), epoch: 1, lsn: 100 },
} as const;

// R16: only the highest position is sure to contain every acknowledged commit.
Deno.test("a standby catches up from a node that has more WAL but may not win", () => {
  const { command } = decide(NODE_3_MAY_NOT_WIN, policyInput(membersSealedAt({ 2: 80, 3: 100 })));

  assertEquals(command, CATCH_UP_FROM_3);
});

Deno.test("the target of a catch-up wins once it has all the source's WAL", () => {
  const state = applyAccepted(NODE_3_MAY_NOT_WIN, CATCH_UP_FROM_3);

  assertEquals(decision(membersSealedAt({ 2: 80, 3: 100 }), state), { wait: "catching_up" });
  assertEquals(decision(membersSealedAt({ 2: 100, 3: 100 }), state), { grantTo: 2 });
});

const NODE_5_MAY_NOT_WIN = fiveNodes({ 5: { nofailover: true } });

/** Node 2 catches up from node 5, and is unsealed meanwhile. */
const CATCHING_UP = applyAccepted(NODE_5_MAY_NOT_WIN, {
  type: "catch_up",
  epoch: 2,
  catchUp: { source: copy(5), target: copy(2), epoch: 1, lsn: 100 },
});
const DURING_CATCH_UP = { ...membersSealedAt({ 3: 70, 4: 60, 5: 100 }), 2: alive(report(2, { pledge: 2 })) };

Deno.test("the eligible node with the most WAL is the target of a catch-up", () => {
  assertEquals(decision(membersSealedAt({ 2: 80, 3: 70, 4: 60, 5: 100 }), NODE_5_MAY_NOT_WIN), { catchUp: 2 });
});

Deno.test("a catch-up continues while its source and its target are alive", () => {
  assertEquals(decision(DURING_CATCH_UP, CATCHING_UP), { wait: "catching_up" });
});

Deno.test("a catch-up gets another target if the first goes down", () => {
  assertEquals(decision({ ...DURING_CATCH_UP, 2: DOWN }, CATCHING_UP), { catchUp: 3 });
});

// R12: the target is not sealed while it fetches WAL, so a stuck catch-up could block the failover.
Deno.test("a catch-up is cancelled if its source exits or is silent for 1 s", () => {
  const lastReport = sealedReport(5, 100);

  assertEquals(decision({ ...DURING_CATCH_UP, 5: unheard("gone", 5, lastReport) }, CATCHING_UP), { catchUp: null });
  assertEquals(
    decision({ ...DURING_CATCH_UP, 5: unheard("silent", 1000, lastReport) }, CATCHING_UP),
    { catchUp: null },
  );
});

// Below, only node 3 has WAL of epoch 2, and it may not win. Node 1 has diverged if its WAL goes beyond LSN 100.
const NEWEST_WAL = sealedAgain(3, { epoch: 2, lsn: 250 });
const DIVERGED = sealedAgain(1, { epoch: 1, lsn: 101 });
const AFTER_EPOCH_2_OPENED = secondFailover({ members: membersWith(member(3, NOFAILOVER)), rules: [EPOCH_2_RULE] });

Deno.test("a node of an older epoch catches up to a newer one if it has not diverged", () => {
  const nodes = { 1: sealedAgain(1, { epoch: 1, lsn: 100 }), 3: NEWEST_WAL };

  const { command } = decide(AFTER_EPOCH_2_OPENED, policyInput(nodes));

  assert(command?.type === "catch_up");
  assertEquals(command.catchUp?.target.id, 1);
  assertEquals(command.catchUp?.epoch, 2);
});

// R29: it would first have to discard its WAL after the fork.
Deno.test("a diverged node can't catch up, because it would need a rewind", () => {
  assertEquals(decision({ 1: DIVERGED, 3: NEWEST_WAL }, AFTER_EPOCH_2_OPENED), { wait: "highest_unreachable" });
});

Deno.test("a diverged node wins if the newer WAL has no acknowledged commit and no eligible holder", () => {
  // Epoch 2 never admitted clients (R21), so the only sync rule in effect is that of epoch 1, which node 1 covers.
  const ineligible = [member(3, NOFAILOVER), member(3, { maintenance: true }), member(3, { incarnation: 31 })];

  for (const node3 of ineligible) {
    const state = secondFailover({ members: membersWith(node3) });

    assertEquals(decision({ 1: DIVERGED, 3: NEWEST_WAL }, state), { grantTo: 1 });
  }
});

// R1, R6: the new rule takes effect with the grant, and requires half of the three nodes, rounded down.
Deno.test("a grant's sync rule names all other nodes, even one that is down", () => {
  const { standbys, required } = grantFor({ ...membersSealedAt({ 2: 100, 3: 90 }), 1: DOWN });

  assertEquals(standbys, [copy(1), copy(3)]);
  assertEquals(required, 1);
});

Deno.test("a grant records that the new epoch safely forks at the winner's position", () => {
  const { parent, startLsn, coverage } = grantFor({ ...membersSealedAt({ 2: 100, 3: 90 }), 1: DOWN });

  assertEquals(parent, 1, "the epoch that it forks from");
  assertEquals(startLsn, 100);
  assertEquals(coverage, "covered");
});

// R17, T27: a standby that is promoted by hand takes the next free timeline, which no grant may reuse.
Deno.test("a granted timeline leaves three unused above the highest that any node reports", () => {
  const nodes = { ...membersSealedAt({ 2: 100 }), 3: alive(sealedReport(3, 90, { timeline: 7 })), 1: DOWN };

  assertEquals(grantFor(nodes).timeline, 11, "8, 9 and 10 stay unused");
});

Deno.test("a granted timeline is above those that a manual promotion could create", () => {
  const { timeline } = grantFor(membersSealedAt({ 2: 1, 3: 1 }));

  // Manual promotions from epoch 1's timeline, 2, would create timelines 3 and 4.
  assertGreater(timeline, 4);
});

/** The sync rule that node 2 is granted in a cluster of two. `node1` is absent if the leader has not heard of it. */
function ruleOfTwo(
  { mode, node1, phaseMs = 10_000 }: { mode: "quorum" | "strict"; node1?: Observation; phaseMs?: number },
): Pick<GrantCommand, "required" | "standbys"> {
  const state = sealingState({ mode, members: membersById(member(1), member(2)), rules: [rule([2], 1)] });
  const { required, standbys } = grantFor({ ...membersSealedAt({ 2: 100 }), ...node1 && { 1: node1 } }, state, {
    phaseMs,
  });
  return { required, standbys };
}

const COMMITS_ALONE = { required: 0, standbys: [] };
const WAITS_FOR_NODE_1 = { required: 1, standbys: [copy(1)] };

Deno.test("the survivor of two nodes commits alone in mode quorum", () => {
  assertEquals(ruleOfTwo({ mode: "quorum", node1: DOWN }), COMMITS_ALONE);
});

// R20: it can then admit no client until the other node is back.
Deno.test("the survivor of two nodes waits for the other in mode strict", () => {
  assertEquals(ruleOfTwo({ mode: "strict", node1: DOWN }), WAITS_FOR_NODE_1);
});

Deno.test("the winner of two nodes waits for the other if that one's agent is alive", () => {
  assertEquals(ruleOfTwo({ mode: "quorum", node1: alive(null) }), WAITS_FOR_NODE_1);
});

Deno.test("the winner of two nodes commits alone once the other has been unheard of for the 5 s timeout", () => {
  assertEquals(ruleOfTwo({ mode: "quorum", phaseMs: 4999 }), WAITS_FOR_NODE_1);
  assertEquals(ruleOfTwo({ mode: "quorum", phaseMs: 5000 }), COMMITS_ALONE);
});

/** A failover in which an operator has accepted the loss of commits. A null target allows any winner. */
function forced({ target }: { target: number | null }, state = sealingState()): ClusterState {
  return applyAccepted(state, { type: "force", epoch: 2, target, atMs: 0 });
}

// R31: only an operator can accept a loss, and the history records it.
Deno.test("a forced grant lists the sync rules that it abandons", () => {
  const state = forced({ target: 2 });

  const { coverage, gaveUp } = grantFor(membersSealedAt({ 2: 100 }), state);

  assertEquals(coverage, "forced");
  assertEquals(gaveUp, state.rules);
});

Deno.test("a forced grant counts as covered if enough nodes have sealed after all", () => {
  assertEquals(grantFor(membersSealedAt({ 2: 100, 3: 90 }), forced({ target: 2 })).coverage, "covered");
});

Deno.test("only a forced failover chooses an unregistered clone", () => {
  const nodes = { 2: UNREGISTERED_CLONE, 3: DOWN };

  assertEquals(decision(nodes), { wait: "uncovered" });
  assertEquals(grantFor(nodes, forced({ target: null })).winner, { id: 2, incarnation: 21 });
});

Deno.test("a forced failover uses an unregistered clone only as a source if the sync rule is covered", () => {
  const state = forced({ target: null }, sealingState({ rules: [rule([3], 1)] }));

  assertEquals(decision({ ...membersSealedAt({ 3: 50 }), 2: UNREGISTERED_CLONE }, state), { catchUp: 3 });
});

/** How long a forced failover or a switchover waits for a running node to seal. */
const SEAL_WAIT_MS = 2000;

Deno.test("a forced failover gives a live node 2 s to seal", () => {
  const state = requested({ kind: "forced", target: null });
  const nodes = { ...membersSealedAt({ 2: 50 }), 3: alive(report(3)) };

  assertEquals(decision(nodes, state, { phaseMs: SEAL_WAIT_MS - 1 }), { wait: "awaits_seals" });
  assertEquals(decision(nodes, state, { phaseMs: SEAL_WAIT_MS }), { grantTo: 2 });
});

Deno.test("a forced failover does not wait for a node that is down", () => {
  const state = requested({ kind: "forced", target: null });

  assertEquals(decision({ ...membersSealedAt({ 2: 50 }), 3: DOWN }, state, { phaseMs: 0 }), { grantTo: 2 });
});

// R48: the target has the site's best data directory, which a leader that has just started has not heard from yet.
Deno.test("the recovery of a site grants nothing before its target has sealed", () => {
  const state = requested({ kind: "forced", target: 3, awaitsTarget: true });

  assertEquals(decision(membersSealedAt({ 2: 90 }), state), { wait: "best_copy" });
  assertEquals(decision(membersSealedAt({ 2: 90, 3: 100 }), state), { grantTo: 3 });
});

// R32: a switchover is an ordinary change of epoch, in which the target is only preferred.

const SWITCHOVER_TO_3 = requested({ kind: "planned", target: 3 });
const SWITCHOVER_TO_ANY = requested({ kind: "planned", target: null });
const AT_ONCE = { phaseMs: 0 };

/** How long a switchover waits for a successor before it settles for another node. */
const SUCCESSOR_WAIT_MS = 8000;

Deno.test("a switchover prefers its target among nodes with equal WAL", () => {
  assertEquals(decision(membersSealedAt({ 1: 100, 2: 100, 3: 100 }), SWITCHOVER_TO_3, AT_ONCE), { grantTo: 3 });
});

Deno.test("a switchover without a target prefers a standby to the old primary", () => {
  assertEquals(decision(membersSealedAt({ 1: 100, 2: 100, 3: 100 }), SWITCHOVER_TO_ANY, AT_ONCE), { grantTo: 2 });
});

Deno.test("a switchover does not wait for the old primary once both standbys have sealed", () => {
  const nodes = { ...membersSealedAt({ 2: 100, 3: 100 }), 1: alive(primaryReport()) };

  assertEquals(decision(nodes, SWITCHOVER_TO_3, AT_ONCE), { grantTo: 3 });
});

/** The old primary after a clean shutdown, which proves that it has lost no WAL. */
const CLEANLY_STOPPED = alive(sealedReport(1, 100, { role: "none", isShutDown: true }));

Deno.test("a switchover waits for its target to seal", () => {
  const nodes = { 1: CLEANLY_STOPPED, ...membersSealedAt({ 2: 100 }), 3: alive(report(3)) };

  assertEquals(decision(nodes, SWITCHOVER_TO_3, { phaseMs: SEAL_WAIT_MS - 1 }), { wait: "awaits_seals" });
});

Deno.test("a switchover waits for every live standby if the old primary did not shut down cleanly", () => {
  // R38: node 1 may have lost WAL. The "evidence" would be a higher LSN on node 3.
  const nodes = { ...membersSealedAt({ 1: 100, 2: 100 }), 3: alive(report(3)) };

  assertEquals(decision(nodes, SWITCHOVER_TO_3, { phaseMs: SEAL_WAIT_MS - 1 }), { wait: "evidence" });
});

Deno.test("a switchover chooses another standby if its target is down", () => {
  assertEquals(decision({ ...membersSealedAt({ 1: 100, 2: 100 }), 3: DOWN }, SWITCHOVER_TO_3, AT_ONCE), { grantTo: 2 });
});

Deno.test("a switchover gives its target a limited time to catch up", () => {
  const nodes = membersSealedAt({ 1: 100, 2: 100, 3: 9 });

  assertEquals(decision(nodes, SWITCHOVER_TO_3, AT_ONCE), { catchUp: 3 });
  assertEquals(decision(nodes, SWITCHOVER_TO_3, { phaseMs: SUCCESSOR_WAIT_MS }), { grantTo: 2 });
});

Deno.test("a switchover returns to the old primary if no standby has caught up in time", () => {
  const nodes = membersSealedAt({ 1: 100, 2: 9, 3: 9 });

  assertEquals(decision(nodes, SWITCHOVER_TO_3, { phaseMs: SUCCESSOR_WAIT_MS }), { grantTo: 1 });
});

Deno.test("a switchover waits a limited time for slow standbys, although the old primary has sealed", () => {
  const nodes = { 1: CLEANLY_STOPPED, 2: alive(report(2)), 3: unheard("silent", SEAL_WAIT_MS - 500, report(3)) };

  for (const state of [SWITCHOVER_TO_3, SWITCHOVER_TO_ANY]) {
    assertEquals(decision(nodes, state, { phaseMs: SUCCESSOR_WAIT_MS - 1 }), { wait: "awaits_target" });
    assertEquals(decision(nodes, state, { phaseMs: SUCCESSOR_WAIT_MS }), { grantTo: 1 });
  }
});

Deno.test("a switchover stops waiting for standbys that have exited or been silent for 2 s", () => {
  const nodes = { 1: CLEANLY_STOPPED, 2: unheard("gone", 5, report(2)), 3: unheard("silent", SEAL_WAIT_MS, report(3)) };

  for (const state of [SWITCHOVER_TO_3, SWITCHOVER_TO_ANY]) {
    assertEquals(decision(nodes, state, { phaseMs: SEAL_WAIT_MS }), { grantTo: 1 });
  }
});

// R33: a pause stops automatic decisions, but not requested ones.
Deno.test("an automatic failover grants nothing while failover is paused", () => {
  assertEquals(decision(membersSealedAt({ 2: 100, 3: 100 }), sealingState({ paused: true })), { wait: "paused" });
});

Deno.test("a switchover completes while failover is paused", () => {
  assertEquals(decision(membersSealedAt({ 2: 100, 3: 100 }), { ...SWITCHOVER_TO_3, paused: true }), { grantTo: 3 });
});

Deno.test("a restart of the primary becomes a failover if a standby shows that it has lost WAL", () => {
  // A standby gets its WAL from the primary, so node 3 can be ahead only if node 1 has lost some.
  const state = requested({ kind: "restart", target: 1 });

  assertEquals(decision(membersSealedAt({ 1: 100, 2: 100, 3: 200 }), state, { phaseMs: 100 }), { grantTo: 3 });
});

/** Asserts that the leader grants the epoch, and returns that command. */
function grantFor(nodes: ObservedMembers, state = sealingState(), { phaseMs } = { phaseMs: 10_000 }): GrantCommand {
  const { command } = decide(state, policyInput(nodes, { phaseMs }));
  assert(command?.type === "grant");
  return command;
}

/** The default members, with one replaced or added. */
function membersWith(changed: DatabaseNode): ClusterState["members"] {
  return membersById(member(1), member(2), member(3), changed);
}

function requested(attempt: AttemptKind): ClusterState {
  return sealingState({ phase: { kind: "sealing", epoch: 2, attempt, catchUp: null } });
}

/** The failover to epoch 3. Epoch 2 forked at LSN 100, by default with node 2 as the winner. */
function secondFailover(patch: Partial<ClusterState>): ClusterState {
  return sealingState({
    phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
    grants: [grantAt(1), grantAt(2, { winner: copy(2) })],
    ...patch,
  });
}

/** A node that has sealed for epoch 3. */
function sealedAgain(id: number, position: AgentReport["position"], patch: Partial<AgentReport> = {}): Observation {
  return alive(report(id, { state: "sealed", pledge: 3, sealed: 3, following: null, position, ...patch }));
}
