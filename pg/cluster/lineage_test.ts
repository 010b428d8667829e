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
//
// Rules in docs/internals/rules.md: R14 (positions are compared by epoch, then LSN), R17 (each epoch has its own
// timeline and start) and R29 (a node whose WAL has diverged is rewound or cloned).

import { assert, assertEquals } from "@std/assert";
import { copy as dataDirOf, grantAt, openState } from "../../tests/kits/pg/cluster/state_kit.ts";
import { comparePositions, isBeyondBranch, positionOf, relationTo } from "./lineage.ts";

const EPOCH_1 = 1;
const EPOCH_2 = 2;
const EPOCH_3 = 3;
const EPOCH_4 = 4;

const STATE = openState({
  grants: [
    grantAt(1),
    grantAt(2, { parent: 1, startLsn: 100 }),
    grantAt(3, { parent: 2, startLsn: 200, winner: dataDirOf(3) }),
    grantAt(4, { parent: 2, startLsn: 150, winner: dataDirOf(2) }),
  ],
});

// `positionOf()` takes the epoch that a node follows, and the LSN at which its WAL ends.

Deno.test("positionOf() assigns WAL after the fork to the epoch that the node follows", () => {
  assertEquals(positionOf(STATE, EPOCH_3, 201).epoch, EPOCH_3);
  assertEquals(positionOf(STATE, EPOCH_4, 151).epoch, EPOCH_4);
  assertEquals(positionOf(STATE, EPOCH_1, 900).epoch, EPOCH_1);
});

Deno.test("positionOf() assigns WAL up to the fork to the ancestor that wrote it", () => {
  assertEquals(positionOf(STATE, EPOCH_3, 200).epoch, EPOCH_2);
  assertEquals(positionOf(STATE, EPOCH_3, 101).epoch, EPOCH_2);
  assertEquals(positionOf(STATE, EPOCH_3, 100).epoch, EPOCH_1);
  assertEquals(positionOf(STATE, EPOCH_3, 1).epoch, EPOCH_1);
  assertEquals(positionOf(STATE, EPOCH_4, 150).epoch, EPOCH_2);
});

Deno.test("positionOf() moves WAL to the later epoch when a promotion forks earlier than was granted", () => {
  const beforePromotion = openState({ grants: [grantAt(1), grantAt(2, { startLsn: 100, promoted: false })] });
  const afterPromotion = openState({ grants: [grantAt(1), grantAt(2, { startLsn: 90 })] });

  assertEquals(positionOf(beforePromotion, EPOCH_2, 95).epoch, EPOCH_1);
  assertEquals(positionOf(afterPromotion, EPOCH_2, 95).epoch, EPOCH_2);
});

Deno.test("comparePositions() ranks a later epoch above a higher LSN", () => {
  assert(comparePositions({ epoch: 3, lsn: 10 }, { epoch: 2, lsn: 900 }) > 0);
  assert(comparePositions({ epoch: 2, lsn: 900 }, { epoch: 3, lsn: 10 }) < 0);
});

Deno.test("comparePositions() ranks positions of one epoch by LSN", () => {
  assert(comparePositions({ epoch: 3, lsn: 11 }, { epoch: 3, lsn: 10 }) > 0);
  assertEquals(comparePositions({ epoch: 3, lsn: 10 }, { epoch: 3, lsn: 10 }), 0);
});

// `relationTo()` compares WAL that ends at a position with the history of an epoch. `from` is their last common epoch.

Deno.test("relationTo() calls an ancestor's WAL up to the fork a prefix", () => {
  assertEquals(relationTo(STATE, { epoch: 1, lsn: 100 }, EPOCH_3), { kind: "prefix" });
  assertEquals(relationTo(STATE, { epoch: 2, lsn: 200 }, EPOCH_3), { kind: "prefix" });
  assertEquals(relationTo(STATE, { epoch: 2, lsn: 150 }, EPOCH_4), { kind: "prefix" });
});

Deno.test("relationTo() calls any WAL of the epoch itself a prefix", () => {
  assertEquals(relationTo(STATE, { epoch: 3, lsn: 999 }, EPOCH_3), { kind: "prefix" });
});

Deno.test("relationTo() calls an ancestor's WAL past the fork diverged", () => {
  assertEquals(relationTo(STATE, { epoch: 1, lsn: 101 }, EPOCH_3), { kind: "diverged", sinceLsn: 100, from: 1 });
  assertEquals(relationTo(STATE, { epoch: 2, lsn: 201 }, EPOCH_3), { kind: "diverged", sinceLsn: 200, from: 2 });
});

Deno.test("relationTo() calls WAL of another branch diverged since the earlier of the two forks", () => {
  assertEquals(relationTo(STATE, { epoch: 3, lsn: 250 }, EPOCH_4), { kind: "diverged", sinceLsn: 150, from: 2 });
  assertEquals(relationTo(STATE, { epoch: 4, lsn: 160 }, EPOCH_3), { kind: "diverged", sinceLsn: 150, from: 2 });
});

Deno.test("relationTo() calls WAL of another branch diverged even if it ends before the later fork", () => {
  const state = openState({
    grants: [grantAt(1), grantAt(2, { parent: 1, startLsn: 100 }), grantAt(3, { parent: 1, startLsn: 130 })],
  });

  assertEquals(relationTo(state, { epoch: 2, lsn: 120 }, EPOCH_3), { kind: "diverged", sinceLsn: 100, from: 1 });
});

Deno.test("relationTo() cannot place an epoch that was never granted", () => {
  assertEquals(relationTo(STATE, { epoch: 9, lsn: 150 }, EPOCH_4), { kind: "unknown" });
});

Deno.test("relationTo() sees no further back than the parent of the oldest remembered grant", () => {
  const state = openState({ grants: [grantAt(3), grantAt(4)] });

  assertEquals(relationTo(state, { epoch: 2, lsn: 50 }, EPOCH_4), { kind: "prefix" });
  assertEquals(relationTo(state, { epoch: 1, lsn: 50 }, EPOCH_4), { kind: "unknown" });
});

Deno.test("positionOf() assigns old WAL to the parent of the oldest remembered grant", () => {
  const state = openState({ grants: [grantAt(3), grantAt(4)] });

  assertEquals(positionOf(state, EPOCH_4, 50), { epoch: 2, lsn: 50 });
});

// `isBeyondBranch()` tells whether WAL that ends on a timeline at an LSN has passed the fork that leads to an epoch.

function timelineOf(epoch: number): number {
  return grantAt(epoch).timeline;
}

Deno.test("isBeyondBranch() detects WAL of an older timeline past the fork", () => {
  assertEquals(isBeyondBranch(STATE, EPOCH_3, timelineOf(EPOCH_1), 101), true);
  assertEquals(isBeyondBranch(STATE, EPOCH_3, timelineOf(EPOCH_2), 201), true);
  assertEquals(isBeyondBranch(STATE, EPOCH_4, timelineOf(EPOCH_2), 151), true);
});

Deno.test("isBeyondBranch() accepts WAL of an older timeline that ends at the fork", () => {
  assertEquals(isBeyondBranch(STATE, EPOCH_3, timelineOf(EPOCH_1), 100), false);
  assertEquals(isBeyondBranch(STATE, EPOCH_3, timelineOf(EPOCH_2), 200), false);
});

Deno.test("isBeyondBranch() accepts any WAL of the epoch's own timeline", () => {
  assertEquals(isBeyondBranch(STATE, EPOCH_3, timelineOf(EPOCH_3), 900), false);
});

Deno.test("isBeyondBranch() ignores a fork until the promotion has made it final", () => {
  const beforePromotion = openState({ grants: [grantAt(1), grantAt(2, { startLsn: 100, promoted: false })] });

  assertEquals(isBeyondBranch(beforePromotion, EPOCH_2, timelineOf(EPOCH_1), 101), false);
});
