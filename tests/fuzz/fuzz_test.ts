import { assertEquals } from "@std/assert";
import { seededRandom } from "../../base/mod.ts";
import { TARGETS } from "./targets.ts";

/** Enough for a smoke test of each kind of input. `deno task gate fuzz/protocols` fuzzes at length. */
const SEEDS_PER_KIND = 50;

for (const [name, openTarget] of TARGETS) {
  Deno.test(`the fuzz target ${name} survives a few hostile inputs of each kind`, async () => {
    await using target = await openTarget();
    for (const inputKind of target.ways) {
      const before = target.state();
      for (let seed = 0; seed < SEEDS_PER_KIND; seed++) {
        await inputKind.take(inputKind.make(seededRandom(seed)));
      }

      if (!inputKind.mayChange) assertEquals(target.state(), before, inputKind.name);
      // This throws if the target no longer works.
      await target.examine();
    }
  });
}
