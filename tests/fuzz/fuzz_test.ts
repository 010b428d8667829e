import { assertEquals } from "@std/assert";
import { seededRandom } from "../../base/mod.ts";
import { TARGETS } from "./targets.ts";

/** Enough to see that each way still leads somewhere; `deno task gate fuzz/protocols` does the rest. */
const FEW = 50;

for (const [name, open] of TARGETS) {
  Deno.test(`${name} survives a few hostile inputs of each kind`, async () => {
    await using target = await open();
    for (const way of target.ways) {
      const before = target.state();
      for (let seed = 0; seed < FEW; seed++) {
        await way.take(way.make(seededRandom(seed)));
      }
      if (!way.mayChange) assertEquals(target.state(), before, way.name);
      await target.examine();
    }
  });
}
