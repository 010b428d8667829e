// Tests which node the Raft leader chooses as the next primary, the "winner", during a failover.
//
// An epoch is the term of one primary. A node "seals" when it stops following the old primary and reports where its WAL
// ends: `membersSealedAt({ 2: 90 })` is node 2, sealed at LSN 90. Only sealed nodes can win.
//
// The most WAL wins (rule R16 in docs/internals/rules.md), once the sealed nodes are certain to have every acknowledged
// commit (R2). Unless a test says otherwise, node 1 was the primary, and each commit waited for node 2 or 3. So either
// node 1 or both standbys must have sealed.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { describeWinner } from "../../server/ha/history_messages.ts";
import { attemptCommand } from "../../tests/kits/pg/cluster/command_kit.ts";
import {
  applyAccepted,
  copy as dataDirOf,
  grantAt,
  grantedState,
  member,
  membersById,
  openState,
  sealingState,
} from "../../tests/kits/pg/cluster/state_kit.ts";
import { alive, policyInput, sealedReport, unheard } from "../../tests/kits/pg/policy/policy_kit.ts";
import { fiveNodes, membersSealedAt, type ObservedMembers, outcome } from "../../tests/kits/pg/policy/sealing_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import type { ClusterState, EpochEndReason, GrantCommand, Tags } from "../cluster/mod.ts";
import { decide } from "./decide.ts";
import type { Observation } from "./decision.ts";
import type { AgentReport } from "./report/agent_report.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** Asserts that the leader chooses a winner, and returns its ID. */
function winnerAmong(nodes: ObservedMembers, failover = sealingState()): number | null {
  const [decision, winnerId] = outcome(nodes, failover);
  assertEquals(decision, "grant");
  return winnerId;
}

/** What a node reports once it has promised to follow no epoch before 3, and has sealed for that one. */
const FOR_EPOCH_3 = { pledge: 3, sealed: 3 };
const HIGH_PRIORITY = { failoverPriority: 200 };

Deno.test("the node with the most WAL wins", () => {
  const nodes = membersSealedAt({ 2: 90, 3: 91 });

  assertEquals(winnerAmong(nodes), 3);
});

// R14: positions are compared by epoch first.
Deno.test("WAL of a later epoch wins over a higher LSN of an earlier epoch", () => {
  const formerMemberId = 9;
  const failoverForEpoch3 = sealingState({
    phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
    grants: [grantAt(1), grantAt(2, { winner: dataDirOf(formerMemberId) })],
  });
  const nodes = {
    2: sealedNode(2, { lsn: 900, sealed: 3, position: { epoch: 1, lsn: 900 } }),
    3: sealedNode(3, { lsn: 150, sealed: 3, position: { epoch: 2, lsn: 150 } }),
  };

  assertEquals(winnerAmong(nodes, failoverForEpoch3), 3);
});

Deno.test("the former primary wins a tie", () => {
  const nodes = membersSealedAt({ 1: 100, 2: 100, 3: 100 });

  assertEquals(winnerAmong(nodes), 1);
});

Deno.test("the lowest ID wins a tie between standbys", () => {
  const nodes = membersSealedAt({ 2: 100, 3: 100 });

  assertEquals(winnerAmong(nodes), 2);
});

Deno.test("a higher failover priority wins a tie, even against the former primary", () => {
  const failover = failoverWithTags({ 3: HIGH_PRIORITY });
  const nodes = membersSealedAt({ 1: 100, 2: 100, 3: 100 });

  assertEquals(winnerAmong(nodes, failover), 3);
});

Deno.test("a higher failover priority does not make up for less WAL", () => {
  const failover = failoverWithTags({ 3: HIGH_PRIORITY });
  const nodes = membersSealedAt({ 1: 100, 2: 100, 3: 99 });

  assertEquals(winnerAmong(nodes, failover), 1);
});

Deno.test("nodes with the nofailover tag are passed over", () => {
  const failover = failoverWithTags({ 1: { nofailover: true }, 2: { nofailover: true } });
  const nodes = membersSealedAt({ 1: 100, 2: 100, 3: 100 });

  assertEquals(winnerAmong(nodes, failover), 3);
});

// A node seals without waiting for replay (R13), but must finish it before it can be promoted.
Deno.test("a node with much WAL left to replay loses a tie", () => {
  // Node 2 has almost 1 GB left, and node 3 only 100 bytes. Otherwise the lower ID would win.
  const lsn = 1024 ** 3;
  const nodes = { 2: sealedNode(2, { lsn, replayLsn: 100 }), 3: sealedNode(3, { lsn, replayLsn: lsn - 100 }) };

  assertEquals(winnerAmong(nodes), 3);
});

Deno.test("a node that refuses client logins loses a tie", () => {
  const nodes = { 2: sealedNode(2, { lsn: 100, loginsRefused: "a wrong rule" }), 3: sealedNode(3, { lsn: 100 }) };

  assertEquals(winnerAmong(nodes), 3);
});

Deno.test("a node that another one cannot connect to loses a tie", () => {
  // Node 3 reports that it cannot reach node 2.
  const nodes = { 2: sealedNode(2, { lsn: 100 }), 3: sealedNode(3, { lsn: 100, unreachable: [2] }) };

  assertEquals(winnerAmong(nodes), 3);
});

Deno.test("the leader waits for a dead node that may have the only copy of a commit", () => {
  // A commit between LSN 100 and 200 may have been confirmed by node 3 alone.
  const nodes = { 2: sealedNode(2, { lsn: 100 }), 3: diedAfterSealing(3, { lsn: 200 }) };

  const [waitReason, winnerId] = outcome(nodes);

  assertEquals(waitReason, "highest_unreachable");
  assertEquals(winnerId, null);
});

Deno.test("the leader does not wait for a dead node if the others have every acknowledged commit", () => {
  // With five nodes, each commit is on two standbys, so on at least one besides node 3.
  const nodes = { ...membersSealedAt({ 2: 100, 4: 90, 5: 80 }), 3: diedAfterSealing(3, { lsn: 200 }) };

  assertEquals(winnerAmong(nodes, fiveNodes()), 2);
});

Deno.test("a forced failover does not wait for a dead node with more WAL", () => {
  // By forcing a failover, an operator accepts the loss of commits.
  const forced = sealingState({
    phase: { kind: "sealing", epoch: 2, attempt: { kind: "forced", target: null }, catchUp: null },
  });
  const nodes = { 2: sealedNode(2, { lsn: 1 }), 3: diedAfterSealing(3, { lsn: 200 }) };

  assertEquals(winnerAmong(nodes, forced), 2);
});

Deno.test("a primary that has merely crashed wins again if it has the most WAL", () => {
  const nodes = membersSealedAt({ 1: 200, 2: 90, 3: 100 });

  assertEquals(winnerAmong(nodes, failoverAfter("postmaster_exited")), 1);
});

Deno.test("a primary with a full disk is passed over once both standbys have sealed", () => {
  // The standbys have every acknowledged commit between them, so nothing after LSN 100 was acknowledged.
  const nodes = membersSealedAt({ 1: 200, 2: 90, 3: 100 });

  assertEquals(winnerAmong(nodes, failoverAfter("disk_full")), 3);
});

Deno.test("a primary with a full disk wins again if the sealed standby may lack commits", () => {
  // Node 3 has not sealed, and may have confirmed commits after LSN 90.
  const nodes = membersSealedAt({ 1: 200, 2: 90 });

  assertEquals(winnerAmong(nodes, failoverAfter("disk_full")), 1);
});

Deno.test("a node that has just failed to take over loses a tie", () => {
  // Its seal still counts: node 3 alone might lack commits.
  const nodes = { 2: sealedNode(2, { lsn: 100, ...FOR_EPOCH_3 }), 3: sealedNode(3, { lsn: 100, ...FOR_EPOCH_3 }) };

  assertEquals(winnerAmong(nodes, failoverAfterNode2FailedToTakeOver()), 3);
});

Deno.test("a node that has just failed to take over wins again if it has the most WAL", () => {
  const nodes = { 2: sealedNode(2, { lsn: 100, ...FOR_EPOCH_3 }), 3: sealedNode(3, { lsn: 90, ...FOR_EPOCH_3 }) };

  assertEquals(winnerAmong(nodes, failoverAfterNode2FailedToTakeOver()), 2);
});

Deno.test("a failed primary is not passed over for a node that can never catch up with it", () => {
  // Node 3 cannot win: the cluster has registered another data directory (incarnation) than the one that it reports.
  const members = membersById(member(1), member(2), member(3, { incarnation: 31 }));
  const failover = failoverAfter("takeover_failed", openState({ members }));
  // Node 2 has WAL of an older epoch that node 1 lacks, so it would need a rewind first (R29).
  const divergedPosition = { epoch: 0, lsn: 150 };
  const nodes = {
    1: sealedNode(1, { lsn: 200 }),
    2: sealedNode(2, { lsn: 150, position: divergedPosition }),
    3: sealedNode(3, { lsn: 200, incarnation: 30 }),
  };

  assertEquals(winnerAmong(nodes, failover), 1);
});

Deno.test("the history says which tag made each node lose a tie", async (t) => {
  const failover = failoverWithTags({ 1: { nofailover: true }, 3: HIGH_PRIORITY });

  const reasons = reasonsForWinner(membersSealedAt({ 1: 100, 2: 100, 3: 100 }), failover);
  const text = describeWinner(reasons, (id) => `node ${id}`);

  // LSN 100 is written as 0/64.
  assertStringIncludes(text, "node 1, at LSN 0/64, is a read replica, has the nofailover tag");
  assertStringIncludes(text, "node 2, at LSN 0/64, has a lower failover priority");
  await assertWording(t, text);
});

Deno.test("the history says that a node with a higher priority lost for being behind", async (t) => {
  const failover = failoverWithTags({ 1: { nofailover: true }, 3: HIGH_PRIORITY });

  const reasons = reasonsForWinner(membersSealedAt({ 2: 100, 3: 99 }), failover);
  const text = describeWinner(reasons, (id) => `node ${id}`);

  assertStringIncludes(text, "node 3, at LSN 0/63, is behind");
  await assertWording(t, text);
});

Deno.test("the history says why a node with more WAL than the winner was passed over", async (t) => {
  const nodes = membersSealedAt({ 1: 200, 2: 90, 3: 100 });

  const reasons = reasonsForWinner(nodes, failoverAfter("postmaster_hung"));
  const text = describeWinner(reasons, (id) => `node${id}`);

  assert(reasons?.kind === "highest");
  const shortcomings = reasons.others.map(({ id, lacks }) => ({ id, lacks }));
  assertEquals(shortcomings, [{ id: 1, lacks: "just_failed" }, { id: 2, lacks: "behind" }]);
  assertStringIncludes(text, "node1, at LSN 0/C8, failed recently");
  await assertWording(t, text);
});

/** Returns the leader's reasons for its choice, which the failover history records. */
function reasonsForWinner(nodes: ObservedMembers, failover: ClusterState): GrantCommand["why"] {
  const { command } = decide(failover, policyInput(nodes));
  assert(command?.type === "grant");
  return command.why;
}

/** A running node that has sealed at `lsn`. The other options are further fields of its report. */
function sealedNode(id: number, { lsn, ...details }: { lsn: number } & Partial<AgentReport>): Observation {
  return alive(sealedReport(id, lsn, details));
}

/** A node that sealed at `lsn`, and whose process has just exited. */
function diedAfterSealing(id: number, { lsn }: { lsn: number }): Observation {
  const downForMs = 50;
  return unheard("gone", downForMs, sealedReport(id, lsn));
}

/** A failover among nodes with these tags, by node ID. */
function failoverWithTags(tags: Readonly<Record<number, Partial<Tags>>>): ClusterState {
  return sealingState({ members: membersById(...[1, 2, 3].map((id) => member(id, { tags: tags[id] ?? {} }))) });
}

/** A failover that began because node 1 failed in this way. */
function failoverAfter(reason: EpochEndReason, cluster = openState()): ClusterState {
  return applyAccepted(cluster, attemptCommand({ reason }));
}

/** A second failover, for epoch 3. Node 2 had won epoch 2, but failed before it accepted clients. */
function failoverAfterNode2FailedToTakeOver(): ClusterState {
  const attempt = attemptCommand({ epoch: 3, expected: { kind: "granted", epoch: 2 }, reason: "takeover_failed" });
  return applyAccepted(grantedState(), attempt);
}
