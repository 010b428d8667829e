/**
 * `deno task package bundle`: the program as a folder that runs wherever there is a `deno`.
 *
 * @module
 */
import { join } from "node:path";
import { BUNDLE_FLAGS, listNames, removeIfExists, SIDE_MODULES } from "../../base/mod.ts";
import { fillTemplate, runBuildTool, SOURCE_ROOT, stageText } from "./tools.ts";

/**
 * The same program in parts, of which ctl loads few and so starts sooner. A node runs the single file, because an
 * upgrade would replace the parts under it.
 */
async function buildCtl(folder: string): Promise<void> {
  await removeIfExists(folder);
  await runBuildTool(Deno.execPath(), ["bundle", "--code-splitting", "--outdir", folder, "main.ts"]);
  await Deno.chmod(folder, 0o755);
  for (const name of await listNames(folder)) {
    await Deno.chmod(join(folder, name), 0o644);
  }
}

/** V8 keeps a script's text in memory, and with two bytes for each character if a single one needs them. */
function withAsciiComments(script: string): string {
  return script.replace(/^ *(?:\/\/|\/?\*).*$/gm, (comment) => comment.replace(/[^ -~]/g, "?"));
}

/** Writes what a node runs into a folder, and returns the path of `pgraft.js`. */
export async function bundleProgram(folder: string, root = SOURCE_ROOT): Promise<string> {
  for (const [name, source] of Object.entries({ "pgraft.js": "main.ts", ...SIDE_MODULES })) {
    // Not minified: the minifier inlines a `using` variable that is read once, and so never disposes of it.
    const script = await runBuildTool(Deno.execPath(), ["bundle", source], { cwd: root });
    await stageText(join(folder, name), withAsciiComments(script));
  }
  await Deno.chmod(folder, 0o755);
  return join(folder, "pgraft.js");
}

/** Writes the program and its launcher `pgraft` into a folder. */
export async function buildBundle(folder: string): Promise<void> {
  await bundleProgram(folder);
  await buildCtl(join(folder, "ctl"));
  const launcher = await fillTemplate("deploy/packaging/launcher.sh", { FLAGS: BUNDLE_FLAGS.join(" ") });
  await stageText(join(folder, "pgraft"), launcher, 0o755);
}
