import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { BUNDLE_FLAGS } from "../../base/mod.ts";
import { bundleProgram } from "../../deploy/packaging/bundle.ts";
import { stageText, stagingFolder } from "../../deploy/packaging/tools.ts";
import { imitateRuntime } from "../kits/nodes/mod.ts";
import { runTool, tryTool } from "../kits/programs.ts";

/** Writes a script that behaves as a binary would: it takes none of Deno's arguments. */
async function imitateBinary(folder: string, build: Partial<typeof Deno.build>): Promise<string> {
  const binary = join(folder, "pgraft");
  const preload = join(folder, "imitation.js");
  await stageText(preload, imitateRuntime({ standalone: true, ...build }, binary));
  // The compiler accepts this flag, but a binary's runtime ignores it.
  const flags = BUNDLE_FLAGS.filter((flag) => flag !== "--unstable-no-legacy-abort");
  const line = [join(folder, "runtime"), "run", ...flags, "--preload", preload, join(folder, "pgraft.js")];
  await stageText(binary, `#!/bin/sh\nexec ${line.join(" ")} "$@"\n`, 0o755);
  return binary;
}

// The compiler can't always download its runtime, so the real binary is left to the release workflow.
Deno.test("the bundle, run as if it were a compiled binary", async (t) => {
  await using folder = await stagingFolder();
  await bundleProgram(folder.path);
  await Deno.copyFile(Deno.execPath(), join(folder.path, "runtime"));
  const binary = await imitateBinary(folder.path, {});

  await t.step("runs the demo, whose nodes drop root and fail over", async () => {
    await runTool([binary, "demo", "--check"]);
  });

  await t.step("offers only ctl on macOS", async () => {
    await imitateBinary(folder.path, { os: "darwin" });
    for (const args of [["serve"], ["demo"], ["--program-name=ramd"]]) {
      const { code, stderr } = await tryTool([binary, ...args]);
      assertMatch(stderr, /requires Linux; only pgraft ctl runs on this platform/);
      assertEquals(code, 1);
    }

    await runTool([binary, "ctl", "sql", "functions", "files", folder.path]);
    await runTool([binary, "completions", "zsh"]);
  });
});
