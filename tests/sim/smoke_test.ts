/**
 * Two fixed seeds of each simulator, for `deno task test`. A simulation throws when an invariant is violated. Each
 * test's name ends with the command that replays it.
 *
 * @module
 */
import { assert, assertGreater } from "@std/assert";
import { simulateArchive } from "./archive/run.ts";
import { simulatePg } from "./pg/mod.ts";
import { simulate } from "./raft/mod.ts";

const RAFT_STEPS = 20_000;

for (const seed of [1, 2]) {
  Deno.test(`Raft survives faults: deno task sim --seed ${seed} --steps ${RAFT_STEPS}`, () => {
    const { committed, faults } = simulate({ seed, steps: RAFT_STEPS });

    // A run without commits or without faults would prove nothing.
    assertGreater(committed, 0);
    assertGreater(faults.size, 0);
  });

  Deno.test(`failover loses no acknowledged commit: deno task sim --pg --seed ${seed}`, async () => {
    const { counts } = await simulatePg({ seed });

    assert(counts.has("acknowledged"), "no commit was acknowledged, so none could be lost");
  });

  Deno.test(`the archive stays restorable: deno task sim --archive --seed ${seed}`, async () => {
    const trace = null;

    await simulateArchive(seed, trace);
  });
}
