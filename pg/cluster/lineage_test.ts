// Tests how WAL positions relate to the history of epochs. `grantAt(n)` is the grant of epoch n.
//
// The protocol's terms (epoch, seal, grant, barrier, sync rule) are defined in the glossary of docs/internals/rules.md.

import { assert, assertEquals } from "@std/assert";
import { copy, grantAt, openState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { comparePositions, isBeyondBranch, positionOf, relationTo } from "./lineage.ts";

/** Epoch 2 forks from 1 at LSN 100, and 3 from 2 at 200. Epoch 4 forks from 2 at 150. */
const STATE = openState({
  grants: [
    grantAt(1),
    grantAt(2),
    grantAt(3, { winner: copy(3) }),
    grantAt(4, { parent: 2, startLsn: 150, winner: copy(2) }),
  ],
});

Deno.test("a position belongs to the epoch in which its WAL was written (R14)", () => {
  const epochAt = (followed: number, lsn: number): number => positionOf(STATE, followed, lsn).epoch;
  assertEquals([epochAt(3, 201), epochAt(3, 200), epochAt(3, 101)], [3, 2, 2]);
  assertEquals([epochAt(3, 100), epochAt(3, 1), epochAt(1, 900)], [1, 1, 1]);
  assertEquals([epochAt(4, 151), epochAt(4, 150)], [4, 2]);
});

Deno.test("a position moves to the later epoch when a promotion forks earlier than was granted (R17)", () => {
  const provisional = openState({ grants: [grantAt(1), grantAt(2, { promoted: false })] });
  assertEquals(positionOf(provisional, 2, 95).epoch, 1);

  const real = openState({ grants: [grantAt(1), grantAt(2, { startLsn: 90 })] });
  assertEquals(positionOf(real, 2, 95).epoch, 2);
});

Deno.test("the epoch of a position counts before its LSN (R14)", () => {
  const later = { epoch: 3, lsn: 10 };
  assert(comparePositions(later, { epoch: 2, lsn: 900 }) > 0);
  assert(comparePositions({ epoch: 2, lsn: 900 }, later) < 0);
  assert(comparePositions({ epoch: 3, lsn: 11 }, later) > 0);
  assertEquals(comparePositions(later, later), 0);
});

Deno.test("relationTo() classifies a position as a prefix of an epoch's history, diverged or unknown (R29)", () => {
  // Each position is an epoch and an LSN, followed by the epoch that it is compared with.
  const cases = [
    { position: [1, 100, 3], expected: { kind: "prefix" } },
    { position: [1, 101, 3], expected: { kind: "diverged", sinceLsn: 100, from: 1 } },
    { position: [2, 200, 3], expected: { kind: "prefix" } },
    { position: [2, 201, 3], expected: { kind: "diverged", sinceLsn: 200, from: 2 } },
    { position: [3, 999, 3], expected: { kind: "prefix" } },
    // The position's epoch is on another branch.
    { position: [3, 250, 4], expected: { kind: "diverged", sinceLsn: 150, from: 2 } },
    { position: [4, 160, 3], expected: { kind: "diverged", sinceLsn: 150, from: 2 } },
    { position: [2, 150, 4], expected: { kind: "prefix" } },
    { position: [9, 150, 4], expected: { kind: "unknown" } },
  ] as const;

  for (const { position: [epoch, lsn, to], expected } of cases) {
    assertEquals(relationTo(STATE, { epoch, lsn }, to), expected, `${epoch} ${lsn}`);
  }
});

Deno.test("a lost epoch that ends before the fork point is not a prefix of the history (R29)", () => {
  // Epoch 2 wrote 101 to 120; epoch 3 went off from epoch 1 at 130.
  const state = openState({ grants: [grantAt(1), grantAt(2), grantAt(3, { parent: 1, startLsn: 130 })] });
  assertEquals(relationTo(state, { epoch: 2, lsn: 120 }, 3), { kind: "diverged", sinceLsn: 100, from: 1 });
});

Deno.test("data from before the remembered grants is unknown, so it is cloned (R29)", () => {
  const state = openState({ grants: [grantAt(3), grantAt(4)] });
  assertEquals(relationTo(state, { epoch: 1, lsn: 50 }, 4).kind, "unknown");
  assertEquals(relationTo(state, { epoch: 2, lsn: 50 }, 4).kind, "prefix");
  assertEquals(positionOf(state, 4, 50), { epoch: 2, lsn: 50 });
});

Deno.test("isBeyondBranch() detects WAL of an older timeline past the fork point (R17)", () => {
  const timelines = STATE.grants.map(({ timeline }) => timeline);
  const isBeyond = (grant: number, lsn: number, epoch = 3): boolean =>
    isBeyondBranch(STATE, epoch, timelines[grant - 1] ?? 0, lsn);

  assertEquals([isBeyond(1, 100), isBeyond(1, 101)], [false, true]);
  assertEquals([isBeyond(2, 200), isBeyond(2, 201)], [false, true]);
  assertEquals([isBeyond(2, 151, 4), isBeyond(3, 900)], [true, false]);

  const unpromoted = { ...STATE, grants: [grantAt(1), grantAt(2, { promoted: false })] };
  assertEquals(isBeyondBranch(unpromoted, 2, timelines[0] ?? 0, 101), false);
});
