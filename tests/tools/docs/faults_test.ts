import { assertNotEquals } from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { readStandScript } from "../../stand/run.ts";

// These scripts inject faults into the stand, a local test cluster.
Deno.test("readStandScript() parses every script in docs/examples/faults", async () => {
  const scripts = join(REPOSITORY_ROOT, "docs/examples/faults");
  const names = await listNames(scripts);
  assertNotEquals(names, []);

  // It throws if a script is invalid.
  for (const name of names) await readStandScript(join(scripts, name));
});
