/**
 * Mutation tests for the fault scripts of the stand, the fault-injection rig in tests/stand. Each test builds pgraft
 * with one known bug, and expects that bug's script to fail.
 *
 * @module
 */
import { assertMatch } from "@std/assert";
import { join } from "node:path";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { BUNDLE_VARIABLE } from "../../kits/nodes/mod.ts";
import { copyRepository, REPOSITORY_ROOT } from "../../kits/repository.ts";
import { patchedFiles, STAND_BUGS } from "../../sim/mutations/mod.ts";
import { tryFaultScript } from "./stand_process.ts";

const PROGRAM_PATHS = [
  "deno.json",
  "deno.lock",
  "main.ts",
  "base",
  "cli",
  "pg",
  "raft",
  "server",
  "deploy/std_stand_ins",
];
/** Whether a bug shows may depend on timing. */
const MAX_RUNS = 5;

for (const bug of STAND_BUGS) {
  Deno.test(`a fault script detects the mutation ${bug.name}`, async (t) => {
    await using stack = new AsyncDisposableStack();
    const checkout = stack.adopt(
      await Deno.makeTempDir({ prefix: "pgraft-planted-" }),
      (path) => Deno.remove(path, { recursive: true }),
    );
    const patched = await patchedFiles(bug, (file) => Deno.readTextFile(join(REPOSITORY_ROOT, file)));
    await copyRepository(checkout, PROGRAM_PATHS, patched);
    const script = await bundleProgram(join(checkout, "bundle"), checkout);

    let failure = null;
    for (let runs = 0; failure === null && runs < MAX_RUNS; runs++) {
      failure = await tryFaultScript(bug.script, { [BUNDLE_VARIABLE]: script });
    }

    const [reason = ""] = (failure ?? "not caught").split("\n");
    // The script must fail at an expectation, and not at the one on line 2, which precedes every fault.
    await t.step(
      reason.replace(/^\S+ \S+\//, ""),
      () => assertMatch(reason, /\.stand:(?!2:)\d+: (?:expect|ctl kv get)/),
    );
  });
}
