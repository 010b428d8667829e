import { assert } from "@std/assert";
import { join } from "node:path";
import { listNames } from "../../../base/mod.ts";
import { REPOSITORY_ROOT } from "../../kits/repository.ts";
import { readStandScript, standHelp } from "../../stand/run.ts";

Deno.test("docs/guides/faults.md has every command and every script", async () => {
  const page = await Deno.readTextFile(join(REPOSITORY_ROOT, "docs/guides/faults.md"));
  const scripts = join(REPOSITORY_ROOT, "docs/examples/faults");
  assert(page.includes(standHelp()));
  for (const name of await listNames(scripts)) {
    await readStandScript(join(scripts, name));
    assert(page.includes(name), name);
  }
});
