// Tests that a failover does not choose a node that may have lost WAL, for example to a damaged disk (rule R38 in
// docs/internals/rules.md). A primary sends only WAL that it has flushed, so a standby that is ahead of it proves a
// loss.
//
// Node 1 was the primary, and each commit waited for one of its standbys, nodes 2 and 3. In a failover, a node seals:
// it stops receiving WAL and reports its final LSN. `membersSealedAt()` maps node IDs to those LSNs, and
// `alive(report(3))` is a running node 3 that has not sealed. The Raft leader then grants the next epoch (the term of a
// primary) to one node.

import { assert, assertEquals, assertStringIncludes } from "@std/assert";
import { describeLoss } from "../../server/ha/history_messages.ts";
import {
  applyAccepted,
  applyRefused,
  copy,
  grantAt,
  grantCommand,
  openState,
  sealingState,
} from "../../tests/kits/pg/cluster/state_kit.ts";
import {
  alive,
  commandTypeOf,
  policyInput,
  primaryReport,
  report,
  sealedReport,
  unheard,
} from "../../tests/kits/pg/policy/policy_kit.ts";
import { membersSealedAt, type ObservedMembers, outcome } from "../../tests/kits/pg/policy/sealing_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import type { AttemptKind, ClusterState } from "../cluster/mod.ts";
import { decide } from "./decide.ts";

/** Compares a whole text with its snapshot in tests/wording/snapshots. */
const assertWording = wordingOf(import.meta.url);

/** The report of a server that is still in crash recovery. */
const RECOVERING = { role: "none" } as const;

/** A node whose process exited 5 s ago. */
const DOWN = unheard("gone", 5000);

/** The leader's decision 5 s into a failover: the next primary, or the reason to wait. */
function decision(nodes: ObservedMembers, state = sealingState()): { grantTo: number } | { wait: string | null } {
  const phaseMs = 5000;
  const [kind, id] = outcome(nodes, state, phaseMs);
  if (id === null) return { wait: kind };
  assertEquals(kind, "grant");
  return { grantTo: id };
}

Deno.test("the old primary does not win while a live standby has yet to seal", () => {
  const sealed = membersSealedAt({ 1: 90, 2: 80 });

  // The "evidence" is the LSN of node 3. If that is above 90, node 1 has lost WAL.
  assertEquals(decision({ ...sealed, 3: alive(report(3)) }), { wait: "evidence" });
});

Deno.test("the old primary does not win while a standby's agent is starting", () => {
  const sealed = membersSealedAt({ 1: 90, 2: 80 });

  assertEquals(decision({ ...sealed, 3: { ...DOWN, isStarting: true } }), { wait: "evidence" });
});

Deno.test("the old primary wins if the remaining standby can't seal", () => {
  const sealed = membersSealedAt({ 1: 90, 2: 80 });

  assertEquals(decision({ ...sealed, 3: DOWN }), { grantTo: 1 });
  assertEquals(decision({ ...sealed, 3: alive(report(3, { state: "failed" })) }), { grantTo: 1 });
});

Deno.test("a standby in crash recovery is waited for only if it has more WAL than the old primary", () => {
  const sealed = membersSealedAt({ 1: 90, 2: 80 });

  assertEquals(decision({ ...sealed, 3: alive(sealedReport(3, 85, RECOVERING)) }), { grantTo: 1 });
  assertEquals(decision({ ...sealed, 3: alive(sealedReport(3, 95, RECOVERING)) }), { wait: "recovery" });
});

Deno.test("a standby with more WAL than the old primary wins", () => {
  assertEquals(decision(membersSealedAt({ 1: 90, 2: 80, 3: 95 })), { grantTo: 3 });
});

Deno.test("nobody wins if the old primary has lost WAL and a standby that may have it is down", () => {
  assertEquals(decision({ ...membersSealedAt({ 1: 90, 2: 95 }), 3: DOWN }), { wait: "wal_lost" });
});

// R16: a node that is still recovering is left out if the others have every acknowledged commit.
Deno.test("a primary in crash recovery is not waited for once both standbys have sealed", () => {
  const nodes = { ...membersSealedAt({ 2: 80, 3: 85 }), 1: alive(sealedReport(1, 90, RECOVERING)) };

  assertEquals(decision(nodes), { grantTo: 3 });
});

Deno.test("the old primary does not win with less WAL than a failed winner had received from it", () => {
  // Node 2 won epoch 2 at LSN 100, and then went down.
  const state = sealingState({
    phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
    grants: [grantAt(1), grantAt(2, { winner: copy(2), startLsn: 100 })],
  });
  const withPrimaryAt = (lsn: number): ObservedMembers => ({
    1: alive(sealedReport(1, lsn, { sealed: 3 })),
    2: DOWN,
    3: alive(sealedReport(3, 80, { sealed: 3 })),
  });

  assertEquals(decision(withPrimaryAt(90), state), { wait: "wal_lost" });
  assertEquals(decision(withPrimaryAt(100), state), { grantTo: 1 });
});

Deno.test("a restart of the primary becomes a failover once that has sealed without any WAL", () => {
  const restart = sealingState({
    phase: { kind: "sealing", epoch: 2, attempt: { kind: "restart", target: 1 }, catchUp: null },
  });
  const standbys = membersSealedAt({ 2: 80, 3: 85 });
  const unsealed = report(1, { state: "stopped", position: null });
  const sealedForEpoch2 = { ...unsealed, sealed: 2 };

  assertEquals(decision({ ...standbys, 1: alive(unsealed) }, restart), { wait: "restart" });
  assertEquals(decision({ ...standbys, 1: alive(sealedForEpoch2) }, restart), { grantTo: 3 });
});

// The flushed position is an LSN that the cluster has recorded as flushed by a synchronous standby. If no node
// reaches it, WAL has been lost.

/** A failover with the flushed position `lsn`. */
function flushedTo(lsn: number, attempt: AttemptKind = { kind: "automatic" }): ClusterState {
  return sealingState({
    flushed: { epoch: 1, lsn, atMs: 0 },
    phase: { kind: "sealing", epoch: 2, attempt, catchUp: null },
  });
}

const STANDBYS_UP_TO_85 = { ...membersSealedAt({ 2: 80, 3: 85 }), 1: DOWN };
const FORCED = { kind: "forced", target: null } as const;

Deno.test("an automatic failover chooses no node below the flushed position", () => {
  assertEquals(decision(STANDBYS_UP_TO_85, flushedTo(85)), { grantTo: 3 });
  assertEquals(decision(STANDBYS_UP_TO_85, flushedTo(86)), { wait: "wal_lost" });
});

Deno.test("the state machine refuses a grant below the flushed position", async (t) => {
  const reason = applyRefused(flushedTo(101), grantCommand({ startLsn: 100 }));

  assertStringIncludes(reason, "missing WAL that standbys had flushed");
  await assertWording(t, reason);
});

Deno.test("a forced failover below the flushed position reports the possible loss", async (t) => {
  const { command } = decide(flushedTo(86, FORCED), policyInput(STANDBYS_UP_TO_85));

  assert(command?.type === "grant");
  assert(command.possibleLoss);
  const text = describeLoss(command.possibleLoss);
  assertStringIncludes(text, "forced at LSN 0/55"); // 85 in hexadecimal.
  assertStringIncludes(text, "standbys had flushed WAL up to LSN 0/56");
  await assertWording(t, text);
});

Deno.test("a forced failover clears the flushed position that it has given up", () => {
  const state = flushedTo(86, FORCED);

  const { command } = decide(state, policyInput(STANDBYS_UP_TO_85));

  assert(command?.type === "grant");
  assertEquals(applyAccepted(state, command).flushed, null);
});

/** A healthy cluster whose standbys have confirmed LSN 90. */
const CONFIRMED_90 = policyInput({
  1: alive(primaryReport({ confirmedLsn: 90 })),
  2: alive(report(2)),
  3: alive(report(3)),
});

/** The command that records LSN 90 as the flushed position. */
const RECORD_90 = { type: "flushed", epoch: 1, lsn: 90, atMs: CONFIRMED_90.wallMs } as const;

/** The change to commits that wait for no standby. */
const STOP_WAITING = { type: "propose_rule", epoch: 1, replaces: 1, standbys: [], required: 0 } as const;

Deno.test("the leader records the confirmed LSN as the flushed position", () => {
  assertEquals(decide(openState(), CONFIRMED_90).command, RECORD_90);
});

Deno.test("the flushed position is renewed when it is 3 s old", () => {
  const recordedAgo = (ms: number) => openState({ flushed: { epoch: 1, lsn: 50, atMs: CONFIRMED_90.wallMs - ms } });

  assertEquals(commandTypeOf(decide(recordedAgo(2999), CONFIRMED_90)), null);
  assertEquals(commandTypeOf(decide(recordedAgo(3000), CONFIRMED_90)), "flushed");
});

Deno.test("the flushed position is cleared when commits stop waiting for a standby", () => {
  assertEquals(applyAccepted(openState(), RECORD_90, STOP_WAITING).flushed, null);
});

Deno.test("no flushed position is accepted while commits wait for no standby", () => {
  const state = applyAccepted(openState(), RECORD_90, STOP_WAITING);

  applyRefused(state, RECORD_90); // Throws if the command is accepted.
});
