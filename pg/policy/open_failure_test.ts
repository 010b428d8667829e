// Tests what happens when the winner of a failover can't open, that is, start to accept connections.
//
// Node 1 was the primary, with standbys 2 and 3. In a failover, each node seals: it stops receiving WAL and reports its
// final LSN. `membersSealedAt()` maps node IDs to those LSNs. The Raft leader then grants the next epoch (the term of a
// primary) to the winner. That opens after its barrier, a first commit that a standby confirms.
//
// A failure that every node has is probably in the data, so another failover would not help (rule R49 in
// docs/internals/rules.md).

import { assertEquals } from "@std/assert";
import { attemptCommand } from "../../tests/kits/pg/cluster/command_kit.ts";
import { nextStepKind } from "../../tests/kits/pg/policy/plan_kit.ts";
import {
  alive,
  applyAccepted,
  failed,
  grantedState,
  loginsOf,
  openState,
  policyInput,
  primaryServer,
  report,
  sealedReport,
  testView,
  unheard,
  type ViewPatch,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import { fiveNodes, membersSealedAt, type ObservedMembers, outcome } from "../../tests/kits/pg/policy/sealing_kit.ts";
import { beginRecord, type ClusterState } from "../cluster/mod.ts";
import type { Observation } from "./decision.ts";
import { assessPrimary } from "./primary_failure.ts";

// Arbitrary error codes. Two nodes have failed "in the same way" if their codes are equal.
const CAUSE = "A";
const OTHER_CAUSE = "B";

/** A node whose process exited 5 s ago. */
const DOWN = unheard("gone", 5000);

/**
 * Node 2 is promoted after node 1 has crashed. Since that crash, these winners have failed to open, by default with
 * `CAUSE`. The history also has such a failure of node 2 from before the last opening, which must not count.
 */
function afterFailuresOf(...failures: { node: number; cause?: string }[]): ClusterState {
  const start = { epoch: 1, kind: "failover", detail: { kind: "stopped" }, lostAtMs: 0, detectedAtMs: 0 } as const;
  const oldFailure = { ...start, reason: "open_failed", from: 2, cause: CAUSE } as const;

  let state = beginRecord(grantedState(), oldFailure, { openedAtMs: 1 });
  state = beginRecord(state, { ...start, reason: "postmaster_exited", from: 1 });
  for (const { node, cause = CAUSE } of failures) {
    state = beginRecord(state, { ...start, reason: "open_failed", from: node, cause });
  }
  return state;
}

/** The same state before node 2 is promoted for epoch 2. */
function unpromoted(state: ClusterState): ClusterState {
  return { ...state, grants: state.grants.map((grant) => ({ ...grant, promoted: grant.epoch < 2 })) };
}

// The leader's verdicts on a primary.
const REPLACED = "lost";
const KEPT = "watch";

/** The verdict on node 2, which fails to open epoch 2 with `CAUSE`. By default nodes 1 and 3 are running standbys. */
function verdict(state: ClusterState, overrides: ObservedMembers = {}): string {
  const failing = alive(report(2, { pledge: 2, ...failed("open_failed", 2, CAUSE) }));
  return assessPrimary(state, policyInput({ 1: alive(report(1)), 2: failing, 3: alive(report(3)), ...overrides })).kind;
}

Deno.test("a winner that can't open is replaced while some node has not failed in the same way", () => {
  assertEquals(verdict(afterFailuresOf()), REPLACED);
  assertEquals(verdict(afterFailuresOf({ node: 1 })), REPLACED);
  assertEquals(verdict(afterFailuresOf({ node: 1 }, { node: 3, cause: OTHER_CAUSE })), REPLACED);
});

Deno.test("a winner that can't open is kept once all other nodes have failed in the same way", () => {
  assertEquals(verdict(afterFailuresOf({ node: 1 }, { node: 3 })), KEPT);
});

Deno.test("a promoted winner is kept when it fails for the second time", () => {
  // Another failover would discard what an operator may have repaired on it.
  assertEquals(verdict(afterFailuresOf({ node: 2 })), KEPT);
});

Deno.test("a winner that fails before its promotion is replaced up to three times", () => {
  assertEquals(verdict(unpromoted(afterFailuresOf({ node: 2 }))), REPLACED);
  assertEquals(verdict(unpromoted(afterFailuresOf({ node: 2 }, { node: 2 }, { node: 2 }))), KEPT);
});

Deno.test("a winner is not replaced a second time while one of the other nodes is not running", () => {
  // Node 3 alone might lack commits, so node 2 would have to win again.
  const state = unpromoted(afterFailuresOf({ node: 2 }));

  assertEquals(verdict(state, { 1: alive(report(1, { state: "starting", role: "none" })) }), KEPT);
  assertEquals(verdict(state, { 1: DOWN }), KEPT);
});

Deno.test("a winner that can't open is kept if every untried node is down", () => {
  assertEquals(verdict(afterFailuresOf({ node: 3 }), { 1: DOWN }), KEPT);
  assertEquals(verdict(afterFailuresOf(), { 1: DOWN, 3: DOWN }), KEPT);
});

Deno.test("a winner that is down is replaced even if all other nodes have failed", () => {
  assertEquals(verdict(afterFailuresOf({ node: 1 }, { node: 3 }), { 2: DOWN }), REPLACED);
});

/** The next step of node 2, whose barrier keeps failing. `lostMs` is for how long it has reported that. */
function winnerStep({ isRetryDue, ...patch }: ViewPatch & { isRetryDue: boolean }): string {
  const view = testView(2, {
    server: primaryServer({ timeline: 3 }),
    saved: { pledge: 2, epoch: 2, upstream: null },
    rendered: { hba: "closed", rule: 2 },
    logins: loginsOf([1, 2, 3], []),
    // Well past the three errors and 5 s after which a winner reports that it cannot open.
    openFailure: { count: 9, sinceMs: 9000, cause: CAUSE, message: "It has failed", isRetryDue },
    ...patch,
  });
  return nextStepKind(grantedState(), view);
}

// R22: it still rejects clients, but admits pgraft's OS user over the local socket.
Deno.test("a winner that is not replaced within 1 s lets an operator log in for repairs", () => {
  assertEquals(winnerStep({ lostMs: 0, isRetryDue: true }), "barrier");
  assertEquals(winnerStep({ lostMs: 1000, isRetryDue: true }), "admit_repair");
});

Deno.test("a winner under repair retries its barrier after a backoff", () => {
  assertEquals(winnerStep({ lostMs: 1000, admitsRepair: true, isRetryDue: false }), "idle");
  assertEquals(winnerStep({ lostMs: 1000, admitsRepair: true, isRetryDue: true }), "barrier");
});

/** The node to which the leader grants the epoch `phaseMs` into the failover, or null if it does something else. */
function winnerOf(nodes: ObservedMembers, state: ClusterState, { phaseMs } = { phaseMs: 10_000 }): number | null {
  const [kind, id] = outcome(nodes, state, phaseMs);
  return kind === "grant" ? id : null;
}

const FAILOVER = applyAccepted(openState(), attemptCommand());

/** Node 2 has the most WAL, but node 3 can't connect to it. */
const NODE_2_UNREACHABLE = { ...membersSealedAt({ 2: 200 }), 3: alive(sealedReport(3, 100, { unreachable: [2] })) };

// R2, R16: the most WAL wins, unless the other sealed nodes are certain to have every acknowledged commit.
Deno.test("a node that others can't reach wins if it may be the only one with some commit", () => {
  assertEquals(winnerOf(NODE_2_UNREACHABLE, FAILOVER), 2);
});

Deno.test("a node that others can't reach is passed over if the old primary has sealed", () => {
  assertEquals(winnerOf({ ...NODE_2_UNREACHABLE, ...membersSealedAt({ 1: 200 }) }, FAILOVER), 1);
});

Deno.test("a node that others can't reach is passed over if the other standbys have every commit", () => {
  // With five nodes, each commit is on two standbys, so on at least one besides node 2.
  const nodes = { ...NODE_2_UNREACHABLE, ...membersSealedAt({ 4: 90, 5: 80 }) };

  assertEquals(winnerOf(nodes, fiveNodes()), 3);
});

/** The failover to epoch 3, after node 2 has failed to open epoch 2. */
const SECOND_FAILOVER = applyAccepted(
  grantedState(),
  attemptCommand({ epoch: 3, expected: { kind: "granted", epoch: 2 }, reason: "open_failed" }),
);

function sealedAgain(id: number, { lsn }: { lsn: number }): Observation {
  return alive(sealedReport(id, lsn, { pledge: 3, sealed: 3 }));
}

const NODE_1_UNSEALED = { 1: alive(report(1)), 2: sealedAgain(2, { lsn: 200 }), 3: sealedAgain(3, { lsn: 100 }) };

Deno.test("a failed winner wins again only after a live standby has had time to seal", () => {
  // The leader waits up to 8 s for node 1.
  const earlyMs = 100;

  const [waitReason, earlyWinner] = outcome(NODE_1_UNSEALED, SECOND_FAILOVER, earlyMs);

  assertEquals(waitReason, "awaits_target");
  assertEquals(earlyWinner, null);
  assertEquals(winnerOf(NODE_1_UNSEALED, SECOND_FAILOVER, { phaseMs: 10_000 }), 2);
});

Deno.test("a failed winner loses to a standby with as much WAL", () => {
  const nodes = { ...NODE_1_UNSEALED, 1: sealedAgain(1, { lsn: 200 }) };

  assertEquals(winnerOf(nodes, SECOND_FAILOVER, { phaseMs: 100 }), 1);
});
