/**
 * Mutation tests for the fault scripts of the stand, the fault-injection rig in tests/stand. Each test builds pgraft
 * with one known bug, and expects that bug's script to fail. A script has one command per line: it injects a fault into
 * a real cluster, or checks the cluster with `expect` or `ctl kv get`.
 *
 * @module
 */
import { assert, assertMatch, assertNotMatch } from "@std/assert";
import { join } from "node:path";
import { bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { withTempDirectory } from "../../kits/base/directory.ts";
import { print } from "../../kits/base/print.ts";
import { BUNDLE_VARIABLE } from "../../kits/nodes/mod.ts";
import { copyRepository, REPOSITORY_ROOT } from "../../kits/repository.ts";
import { patchedFiles, STAND_BUGS } from "../../sim/mutations/mod.ts";
import { type ScriptFailure, tryFaultScript } from "./stand_process.ts";

/** What a build of pgraft needs from the repository. */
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

/** The stand reports a failure as "FILE:LINE: COMMAND". */
const FAILED_CHECK = /\.stand:\d+: (?:expect|ctl kv get)/;
/** Line 2 of a script expects a healthy cluster, before any fault. */
const FAILED_BEFORE_ANY_FAULT = /\.stand:2:/;

/** Bundles a copy of pgraft that has the bug, and returns the path of its main script. */
async function buildWithBug(bug: typeof STAND_BUGS[number], directory: string): Promise<string> {
  const patched = await patchedFiles(bug, (file) => Deno.readTextFile(join(REPOSITORY_ROOT, file)));
  await copyRepository(directory, PROGRAM_PATHS, patched);
  return await bundleProgram(join(directory, "bundle"), directory);
}

/** Runs a fault script against a build until it fails. Returns null if it passes every time. */
async function firstFailure(script: string, build: string): Promise<ScriptFailure | null> {
  for (let run = 0; run < MAX_RUNS; run++) {
    const failure = await tryFaultScript(script, { [BUNDLE_VARIABLE]: build });
    if (failure !== null) return failure;
  }
  return null;
}

// Each bug is a patch of the source, and names the script in docs/examples/faults that must detect it.
for (const bug of STAND_BUGS) {
  Deno.test(`a fault script detects the mutation ${bug.name}`, () =>
    withTempDirectory(async (directory) => {
      const build = await buildWithBug(bug, directory);

      const failure = await firstFailure(bug.script, build);

      assert(failure, `${bug.script} has passed ${MAX_RUNS} times`);
      print(failure.reason);
      // A check must have failed, and not the injection of a fault or the cluster's start.
      assertMatch(failure.reason, FAILED_CHECK);
      assertNotMatch(failure.reason, FAILED_BEFORE_ANY_FAULT);
    }));
}
