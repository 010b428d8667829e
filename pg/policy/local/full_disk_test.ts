// Tests when a primary asks to be replaced because its disk is full. Node 1 is the primary, and nodes 2 and 3 are its
// synchronous standbys.

import { assertEquals } from "@std/assert";
import { applyAccepted, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { yieldsForFullDisk } from "./disk_space.ts";

const NO_FREE_BYTES = 0;
const allStandbysHaveSpace = (): boolean => true;

Deno.test("a primary with a full disk steps down if its standbys have space", () => {
  assertEquals(yieldsForFullDisk(openState(), NO_FREE_BYTES, allStandbysHaveSpace), true);
});

Deno.test("a primary stays while it has space left", () => {
  const freeBytes = 5_000_000; // A disk is full below 1 MB.

  assertEquals(yieldsForFullDisk(openState(), freeBytes, allStandbysHaveSpace), false);
});

Deno.test("a primary stays if its free space is unknown", () => {
  const freeBytes = null;

  assertEquals(yieldsForFullDisk(openState(), freeBytes, allStandbysHaveSpace), false);
});

Deno.test("a primary with a full disk stays if one of its standbys has no space either", () => {
  // Node 2 could take over, but node 3 would then have to confirm its commits.
  const onlyNode2HasSpace = (id: number): boolean => id === 2;

  assertEquals(yieldsForFullDisk(openState(), NO_FREE_BYTES, onlyNode2HasSpace), false);
});

Deno.test("a primary with a full disk stays while failover is paused", () => {
  assertEquals(yieldsForFullDisk(openState({ paused: true }), NO_FREE_BYTES, allStandbysHaveSpace), false);
});

Deno.test("a primary with a full disk stays if all its standbys are in maintenance", () => {
  const state = applyAccepted(
    openState(),
    { type: "maintenance", id: 2, maintenance: true },
    { type: "maintenance", id: 3, maintenance: true },
  );

  assertEquals(yieldsForFullDisk(state, NO_FREE_BYTES, allStandbysHaveSpace), false);
});
