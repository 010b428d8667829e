import { assert, assertEquals } from "@std/assert";
import { applyAccepted, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { yieldsForFullDisk } from "./disk_space.ts";

Deno.test("a primary with a full disk steps down only if its standbys can take over", () => {
  const allHaveSpace = (): boolean => true;
  const inMaintenance = [2, 3].reduce(
    (state, id) => applyAccepted(state, { type: "maintenance", id, maintenance: true }),
    openState(),
  );

  // The second argument is the primary's free space in bytes, or null if that is unknown.
  assert(yieldsForFullDisk(openState(), 0, allHaveSpace));
  assertEquals(yieldsForFullDisk(openState(), null, allHaveSpace), false, "its free space is unknown");
  assertEquals(yieldsForFullDisk(openState(), 5_000_000, allHaveSpace), false, "it has space left");
  assertEquals(yieldsForFullDisk(openState(), 0, (id) => id === 2), false, "only one standby has space");
  assertEquals(yieldsForFullDisk(openState({ paused: true }), 0, allHaveSpace), false, "failover is paused");
  assertEquals(yieldsForFullDisk(inMaintenance, 0, allHaveSpace), false, "the standbys are in maintenance");
});
