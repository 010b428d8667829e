import { assertMatch } from "@std/assert";
import { join } from "node:path";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { BUNDLE_VARIABLE } from "../../kits/nodes/mod.ts";
import { copyRepository, REPOSITORY_ROOT } from "../../kits/repository.ts";
import { patchedFiles, STAND_BUGS } from "../../sim/mutations/mod.ts";
import { tryFaultScript } from "./stand_process.ts";

const PROGRAM = ["deno.json", "deno.lock", "main.ts", "base", "cli", "pg", "raft", "server", "deploy/std_stand_ins"];
/** Whether a bug shows may depend on timing. */
const MAX_RUNS = 5;

for (const bug of STAND_BUGS) {
  Deno.test(`the stand catches ${bug.name}`, async (t) => {
    await using stack = new AsyncDisposableStack();
    const copy = stack.adopt(
      await Deno.makeTempDir({ prefix: "pgraft-planted-" }),
      (path) => Deno.remove(path, { recursive: true }),
    );
    const patched = await patchedFiles(bug, (file) => Deno.readTextFile(join(REPOSITORY_ROOT, file)));
    await copyRepository(copy, PROGRAM, patched);
    const script = await bundleProgram(join(copy, "bundle"), copy);
    let failure = null;
    for (let runs = 0; failure === null && runs < MAX_RUNS; runs++) {
      failure = await tryFaultScript(bug.script, { [BUNDLE_VARIABLE]: script });
    }
    const [reason = ""] = (failure ?? "not caught").split("\n");
    // Line 2 comes before any fault.
    await t.step(
      reason.replace(/^\S+ \S+\//, ""),
      () => assertMatch(reason, /\.stand:(?!2:)\d+: (?:expect|ctl kv get)/),
    );
  });
}
