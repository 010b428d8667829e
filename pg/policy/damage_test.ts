// Tests that a failover does not choose a node that may have lost WAL, for example to a damaged disk.
//
// `membersSealedAt()` maps node IDs to their final LSNs. `outcome()` returns the leader's command and the node that it
// selects, or what the leader waits for and null. In the fixtures, node 1 is the primary of epoch 1 with standbys 2 and
// 3, and node 2 wins epoch 2. `copy(id)` identifies a node's data directory (incarnation 10 * id by default).
// `alive(report)` is a node whose agent reports, and `unheard(kind, ms)` one whose process has exited ("gone") or has
// been unreachable ("silent") for that long. `failover_timeout` is 5 s. The protocol's terms (epoch, seal, grant,
// barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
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
import {
  membersSealedAt,
  type ObservedMembers,
  outcome,
  type SealingOutcome,
} from "../../tests/kits/pg/policy/sealing_kit.ts";
import { wordingOf } from "../../tests/wording/mod.ts";
import type { AttemptKind, ClusterState } from "../cluster/mod.ts";
import { decide } from "./decide.ts";

const assertWording = wordingOf(import.meta.url);

const RECOVERING = { role: "none" } as const;
const DOWN = unheard("gone", 5000);

/** A failover in progress, in which standbys are known to have flushed WAL up to `lsn`. */
function flushedTo(lsn: number, attempt: AttemptKind = { kind: "automatic" }): ClusterState {
  return sealingState({
    flushed: { epoch: 1, lsn, atMs: 0 },
    phase: { kind: "sealing", epoch: 2, attempt, catchUp: null },
  });
}

Deno.test("an old primary does not win on its own report while another member may have more WAL (R38)", () => {
  // The old primary, node 1, ends at LSN 90. The rows vary the state of node 3.
  const rows: [string, ObservedMembers, SealingOutcome][] = [
    ["a standby is not sealed yet", { ...membersSealedAt({ 1: 90, 2: 80 }), 3: alive(report(3)) }, ["evidence", null]],
    ["its agent starts", { ...membersSealedAt({ 1: 90, 2: 80 }), 3: { ...DOWN, isStarting: true } }, [
      "evidence",
      null,
    ]],
    ["it is down", { ...membersSealedAt({ 1: 90, 2: 80 }), 3: DOWN }, ["grant", 1]],
    ["it has failed", { ...membersSealedAt({ 1: 90, 2: 80 }), 3: alive(report(3, { state: "failed" })) }, ["grant", 1]],
    ["it starts, and has less", { ...membersSealedAt({ 1: 90, 2: 80 }), 3: alive(sealedReport(3, 85, RECOVERING)) }, [
      "grant",
      1,
    ]],
    ["it starts, and has more", { ...membersSealedAt({ 1: 90, 2: 80 }), 3: alive(sealedReport(3, 95, RECOVERING)) }, [
      "recovery",
      null,
    ]],
    ["it has more", membersSealedAt({ 1: 90, 2: 80, 3: 95 }), ["grant", 3]],
    ["node 2 has more, so node 3 may have more still", { ...membersSealedAt({ 1: 90, 2: 95 }), 3: DOWN }, [
      "wal_lost",
      null,
    ]],
  ];

  for (const [name, seen, expected] of rows) {
    assertEquals(outcome(seen, sealingState(), 5000), expected, name);
  }
});

Deno.test("a primary in crash recovery does not hold up standbys that cover the rule (R16)", () => {
  const seen = { ...membersSealedAt({ 2: 80, 3: 85 }), 1: alive(sealedReport(1, 90, RECOVERING)) };
  assertEquals(outcome(seen), ["grant", 3]);
});

Deno.test("only a forced failover may choose a node below the flushed position, and it reports the loss (R38)", async (t) => {
  const standbys = { ...membersSealedAt({ 2: 80, 3: 85 }), 1: DOWN };
  assertEquals(outcome(standbys, flushedTo(85)), ["grant", 3]);
  assertEquals(outcome(standbys, flushedTo(86)), ["wal_lost", null]);
  await assertWording(t, applyRefused(flushedTo(101), grantCommand()));

  const forced = flushedTo(86, { kind: "forced", target: null });
  const { command } = decide(forced, policyInput(standbys));

  assert(command?.type === "grant");
  await assertWording(t, command.possibleLoss ? describeLoss(command.possibleLoss) : "");
  assertEquals(applyAccepted(forced, command).flushed, null);
});

Deno.test("the flushed position is committed every 3 s, and never while commits wait for no standby (R38)", () => {
  const input = policyInput({
    1: alive(primaryReport({ confirmedLsn: 90 })),
    2: alive(report(2)),
    3: alive(report(3)),
  });
  const { command } = decide(openState(), input);

  assertEquals(command, { type: "flushed", epoch: 1, lsn: 90, atMs: input.wallMs });

  const commandAtAge = (ageMs: number): string | null =>
    commandTypeOf(decide(openState({ flushed: { epoch: 1, lsn: 50, atMs: input.wallMs - ageMs } }), input));
  assertEquals([commandAtAge(2999), commandAtAge(3000)], [null, "flushed"]);
  assert(command);

  const degraded = applyAccepted(openState(), command, {
    type: "propose_rule",
    epoch: 1,
    replaces: 1,
    standbys: [],
    required: 0,
  });

  assertEquals(degraded.flushed, null);

  applyRefused(degraded, command);
});

Deno.test("a restart is not waited for if the primary's data directory is gone", () => {
  const phase = { kind: "sealing", epoch: 2, attempt: { kind: "restart", target: 1 }, catchUp: null } as const;
  const seen = (sealed: number): ObservedMembers => ({
    ...membersSealedAt({ 2: 80, 3: 85 }),
    1: alive(report(1, { state: "stopped", sealed, position: null })),
  });

  assertEquals(outcome(seen(0), sealingState({ phase })), ["restart", null]);
  assertEquals(outcome(seen(2), sealingState({ phase })), ["grant", 3]);
});

Deno.test("an old primary does not win with less WAL than a failed winner had received from it (R38)", () => {
  const state = sealingState({
    phase: { kind: "sealing", epoch: 3, attempt: { kind: "automatic" }, catchUp: null },
    grants: [grantAt(1), grantAt(2, { winner: copy(2), startLsn: 100 })],
  });
  const seen = (lsn: number): ObservedMembers => ({
    1: alive(sealedReport(1, lsn, { sealed: 3 })),
    2: DOWN,
    3: alive(sealedReport(3, 80, { sealed: 3 })),
  });

  assertEquals(outcome(seen(90), state), ["wal_lost", null]);
  assertEquals(outcome(seen(100), state), ["grant", 1]);
});
