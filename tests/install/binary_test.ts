/**
 * Tests the bundled program as if `deno compile` had made a binary of it. The compiler can't always download its
 * runtime, so the real binary is left to the release workflow. The steps share one bundle, because building it is slow.
 *
 * @module
 */
import { assertEquals, assertMatch } from "@std/assert";
import { join } from "node:path";
import { BUNDLE_FLAGS } from "../../base/mod.ts";
import { bundleProgram } from "../../deploy/packaging/bundle.ts";
import { stageText, stagingFolder } from "../../deploy/packaging/tools.ts";
import { imitateRuntime } from "../kits/nodes/mod.ts";
import { runTool, tryTool } from "../kits/programs.ts";
import { artifactCheck } from "./package_steps.ts";

/**
 * Writes a script that behaves as a binary would, and returns its path. It takes none of Deno's arguments, and a
 * preloaded module makes `Deno.build` report a standalone program with the properties in `build`.
 */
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

const LINUX_ONLY_COMMANDS = {
  "pgraft serve": ["serve"],
  "pgraft demo": ["demo"],
  "the daemon under its other name, ramd": ["--program-name=ramd"],
};

Deno.test("the bundle, run as if it were a compiled binary", async (t) => {
  await using folder = await stagingFolder();
  await bundleProgram(folder.path);
  await Deno.copyFile(Deno.execPath(), join(folder.path, "runtime"));

  await t.step("passes the release check of a failover, a backup and a restore", async () => {
    const binary = await imitateBinary(folder.path, {});

    await runTool(artifactCheck(binary));
  });

  const macBinary = await imitateBinary(folder.path, { os: "darwin" });

  for (const [name, args] of Object.entries(LINUX_ONLY_COMMANDS)) {
    await t.step(`on macOS refuses to run ${name}`, async () => {
      const { code, stderr } = await tryTool([macBinary, ...args]);

      assertMatch(stderr, /requires Linux; only pgraft ctl runs on this platform/);
      assertEquals(code, 1);
    });
  }

  await t.step("on macOS runs pgraft ctl", async () => {
    // This command needs no cluster: it writes the SQL extension's files into a folder.
    await runTool([macBinary, "ctl", "sql", "functions", "files", folder.path]);
  });

  await t.step("on macOS prints shell completions", async () => {
    await runTool([macBinary, "completions", "zsh"]);
  });
});
