import { assert, assertEquals } from "@std/assert";
import { applyAccepted, openState } from "../../../tests/kits/pg/cluster/state_kit.ts";
import { yieldsForFullDisk } from "./disk_space.ts";

Deno.test("a full primary yields only to standbys that can go on without it", () => {
  const all = (): boolean => true;
  const inMaintenance = [2, 3].reduce(
    (state, id) => applyAccepted(state, { type: "maintenance", id, maintenance: true }),
    openState(),
  );
  assert(yieldsForFullDisk(openState(), 0, all));
  assertEquals([
    yieldsForFullDisk(openState(), null, all),
    yieldsForFullDisk(openState(), 5_000_000, all),
    yieldsForFullDisk(openState(), 0, (id) => id === 2),
    yieldsForFullDisk(openState({ paused: true }), 0, all),
    yieldsForFullDisk(inMaintenance, 0, all),
  ], Array(5).fill(false));
});
