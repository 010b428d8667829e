import { assertEquals } from "@std/assert";
import { join } from "node:path";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { GROWTH_PLOT, renderGrowthPlot } from "./growth.ts";
import { TABLE_PAGES } from "./tables.ts";

// These files are generated from the source. A failure means that they must be generated again.
for (const [path, text] of Object.entries(TABLE_PAGES)) {
  Deno.test(`${path} is current (deno task docs tables writes it)`, async () => {
    assertEquals(await Deno.readTextFile(join(REPOSITORY_ROOT, path)), text);
  });
}

Deno.test("docs/pictures/growth.svg is current (deno task docs growth writes it)", async () => {
  assertEquals(await Deno.readTextFile(GROWTH_PLOT), await renderGrowthPlot());
});
