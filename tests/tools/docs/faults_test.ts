import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { readStandScript } from "../../stand/run.ts";

Deno.test("every script in docs/examples/faults can be read by the stand", async () => {
  const scripts = join(REPOSITORY_ROOT, "docs/examples/faults");
  for (const name of await listNames(scripts)) await readStandScript(join(scripts, name));
});
