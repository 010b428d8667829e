/**
 * A short run of the fuzzer. A "target" is a component that runs in this process, such as the router or the HTTP API.
 * A "vector" is one of its entry points, with a generator of hostile inputs.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { seededRandom } from "../../base/mod.ts";
import type { FuzzVector } from "./target.ts";
import { TARGETS } from "./targets.ts";

/** Enough for a smoke test. `deno task gate fuzz/protocols` fuzzes at length. */
const INPUTS_PER_VECTOR = 50;

/** Throws if the target violates one of its invariants while it handles an input. */
async function sendHostileInputs(vector: FuzzVector): Promise<void> {
  for (let seed = 0; seed < INPUTS_PER_VECTOR; seed++) {
    const input = vector.make(seededRandom(seed));
    await vector.take(input);
  }
}

for (const [name, openTarget] of TARGETS) {
  Deno.test(`the fuzz target ${name} survives hostile inputs`, async (t) => {
    await using target = await openTarget();

    // `ways` lists the target's vectors.
    for (const vector of target.ways) {
      await t.step(`from the vector "${vector.name}"`, async () => {
        const stateBefore = target.state();

        await sendHostileInputs(vector);

        // Only the vectors of authenticated callers may change the state.
        if (!vector.mayChange) assertEquals(target.state(), stateBefore);
        // This throws unless a well-behaved client still gets correct responses.
        await target.examine();
      });
    }
  });
}
