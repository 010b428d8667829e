// Tests how a node's WAL relates to the history of the cluster.
//
// An epoch is the term of one primary, and a position is an epoch and an LSN. The "grant" of an epoch records the
// parent epoch and the LSN at which it forks from that. By default, `grantAt(n)` forks from epoch n - 1 at LSN
// 100 * (n - 1). Most tests use this history:
//
//     LSN      0       100     150     200
//     epoch 1  ---------+------>
//     epoch 2           +-------+-------+------>
//     epoch 3                   |       +------>
//     epoch 4                   +------>

import { assert, assertEquals } from "@std/assert";
import { copy as dataDirOf, grantAt, openState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { comparePositions, isBeyondBranch, positionOf, relationTo } from "./lineage.ts";

const STATE = openState({
  grants: [
    grantAt(1),
    grantAt(2, { parent: 1, startLsn: 100 }),
    grantAt(3, { parent: 2, startLsn: 200, winner: dataDirOf(3) }),
    grantAt(4, { parent: 2, startLsn: 150, winner: dataDirOf(2) }),
  ],
});

/** The epoch that wrote the WAL up to `lsn`, on a node that follows the epoch `following`. */
function epochOf({ following, lsn }: { following: number; lsn: number }, state = STATE): number {
  return positionOf(state, following, lsn).epoch;
}

Deno.test("positionOf() assigns WAL after the fork to the epoch that the node follows (R14)", () => {
  assertEquals(epochOf({ following: 3, lsn: 201 }), 3);
  assertEquals(epochOf({ following: 4, lsn: 151 }), 4);
  assertEquals(epochOf({ following: 1, lsn: 900 }), 1);
});

Deno.test("positionOf() assigns WAL up to the fork to the ancestor that wrote it (R14)", () => {
  assertEquals(epochOf({ following: 3, lsn: 200 }), 2);
  assertEquals(epochOf({ following: 3, lsn: 101 }), 2);
  assertEquals(epochOf({ following: 3, lsn: 100 }), 1);
  assertEquals(epochOf({ following: 3, lsn: 1 }), 1);
  assertEquals(epochOf({ following: 4, lsn: 150 }), 2);
});

Deno.test("positionOf() moves WAL to the later epoch when a promotion forks earlier than was granted (R17)", () => {
  const beforePromotion = openState({ grants: [grantAt(1), grantAt(2, { startLsn: 100, promoted: false })] });
  const afterPromotion = openState({ grants: [grantAt(1), grantAt(2, { startLsn: 90 })] });

  assertEquals(epochOf({ following: 2, lsn: 95 }, beforePromotion), 1);
  assertEquals(epochOf({ following: 2, lsn: 95 }, afterPromotion), 2);
});

Deno.test("comparePositions() ranks a later epoch above a higher LSN (R14)", () => {
  assert(comparePositions({ epoch: 3, lsn: 10 }, { epoch: 2, lsn: 900 }) > 0);
  assert(comparePositions({ epoch: 2, lsn: 900 }, { epoch: 3, lsn: 10 }) < 0);
});

Deno.test("comparePositions() ranks positions of one epoch by LSN (R14)", () => {
  assert(comparePositions({ epoch: 3, lsn: 11 }, { epoch: 3, lsn: 10 }) > 0);
  assertEquals(comparePositions({ epoch: 3, lsn: 10 }, { epoch: 3, lsn: 10 }), 0);
});

/** How WAL that ends at a position relates to the history of the epoch `to`. */
function relationOf(
  position: { epoch: number; lsn: number },
  { to, state = STATE }: { to: number; state?: typeof STATE },
): ReturnType<typeof relationTo> {
  return relationTo(state, position, to);
}

Deno.test("relationTo() calls an ancestor's WAL up to the fork a prefix (R29)", () => {
  assertEquals(relationOf({ epoch: 1, lsn: 100 }, { to: 3 }), { kind: "prefix" });
  assertEquals(relationOf({ epoch: 2, lsn: 200 }, { to: 3 }), { kind: "prefix" });
  assertEquals(relationOf({ epoch: 2, lsn: 150 }, { to: 4 }), { kind: "prefix" });
});

Deno.test("relationTo() calls any WAL of the epoch itself a prefix (R29)", () => {
  assertEquals(relationOf({ epoch: 3, lsn: 999 }, { to: 3 }), { kind: "prefix" });
});

Deno.test("relationTo() calls an ancestor's WAL past the fork diverged (R29)", () => {
  assertEquals(relationOf({ epoch: 1, lsn: 101 }, { to: 3 }), { kind: "diverged", sinceLsn: 100, from: 1 });
  assertEquals(relationOf({ epoch: 2, lsn: 201 }, { to: 3 }), { kind: "diverged", sinceLsn: 200, from: 2 });
});

Deno.test("relationTo() calls WAL of another branch diverged since the earlier of the two forks (R29)", () => {
  assertEquals(relationOf({ epoch: 3, lsn: 250 }, { to: 4 }), { kind: "diverged", sinceLsn: 150, from: 2 });
  assertEquals(relationOf({ epoch: 4, lsn: 160 }, { to: 3 }), { kind: "diverged", sinceLsn: 150, from: 2 });
});

Deno.test("relationTo() calls WAL of another branch diverged even if it ends before the later fork (R29)", () => {
  const state = openState({
    grants: [grantAt(1), grantAt(2, { parent: 1, startLsn: 100 }), grantAt(3, { parent: 1, startLsn: 130 })],
  });

  assertEquals(relationOf({ epoch: 2, lsn: 120 }, { to: 3, state }), { kind: "diverged", sinceLsn: 100, from: 1 });
});

Deno.test("relationTo() cannot place an epoch that was never granted (R29)", () => {
  assertEquals(relationOf({ epoch: 9, lsn: 150 }, { to: 4 }), { kind: "unknown" });
});

Deno.test("relationTo() sees no further back than the parent of the oldest remembered grant (R29)", () => {
  const state = openState({ grants: [grantAt(3), grantAt(4)] });

  assertEquals(relationOf({ epoch: 2, lsn: 50 }, { to: 4, state }), { kind: "prefix" });
  assertEquals(relationOf({ epoch: 1, lsn: 50 }, { to: 4, state }), { kind: "unknown" });
});

Deno.test("positionOf() assigns old WAL to the parent of the oldest remembered grant (R29)", () => {
  const state = openState({ grants: [grantAt(3), grantAt(4)] });
  const following = 4;

  assertEquals(positionOf(state, following, 50), { epoch: 2, lsn: 50 });
});

/** Whether WAL on the timeline of a position's epoch has passed the fork that leads to the epoch `towards`. */
function isPastFork({ epoch, lsn, towards }: { epoch: number; lsn: number; towards: number }, state = STATE): boolean {
  return isBeyondBranch(state, towards, grantAt(epoch).timeline, lsn);
}

Deno.test("isBeyondBranch() detects WAL of an older timeline past the fork (R17)", () => {
  assertEquals(isPastFork({ epoch: 1, lsn: 101, towards: 3 }), true);
  assertEquals(isPastFork({ epoch: 2, lsn: 201, towards: 3 }), true);
  assertEquals(isPastFork({ epoch: 2, lsn: 151, towards: 4 }), true);
});

Deno.test("isBeyondBranch() accepts WAL of an older timeline that ends at the fork (R17)", () => {
  assertEquals(isPastFork({ epoch: 1, lsn: 100, towards: 3 }), false);
  assertEquals(isPastFork({ epoch: 2, lsn: 200, towards: 3 }), false);
});

Deno.test("isBeyondBranch() accepts any WAL of the epoch's own timeline (R17)", () => {
  assertEquals(isPastFork({ epoch: 3, lsn: 900, towards: 3 }), false);
});

Deno.test("isBeyondBranch() ignores a fork until the promotion has made it final (R17)", () => {
  const beforePromotion = openState({ grants: [grantAt(1), grantAt(2, { startLsn: 100, promoted: false })] });

  assertEquals(isPastFork({ epoch: 1, lsn: 101, towards: 2 }, beforePromotion), false);
});
