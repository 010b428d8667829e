import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { readStandScript } from "../../stand/run.ts";

Deno.test("readStandScript() parses every script in docs/examples/faults", async () => {
  const scripts = join(REPOSITORY_ROOT, "docs/examples/faults");

  // It throws if a script is invalid.
  for (const name of await listNames(scripts)) await readStandScript(join(scripts, name));
});
