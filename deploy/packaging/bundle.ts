/**
 * `deno task package bundle`: the program as a folder that runs wherever there is a `deno`.
 *
 * @module
 */
import { join } from "node:path";
import { BUNDLE_FLAGS, listNames, removeIfThere } from "../../base/mod.ts";
import { fillTemplate, readSourceText, runBuildTool, stageText } from "./tools.ts";

/** pg/embedded reads its pins from beside its module, which is the bundle here. */
const PIN_FILES = ["deno.json", "deno.lock"];

/**
 * The same program in parts, of which ctl loads few and so starts sooner. A node runs the single file, because an
 * upgrade would replace the parts under it.
 */
async function buildCtl(folder: string): Promise<void> {
  await removeIfThere(folder);
  await runBuildTool(Deno.execPath(), ["bundle", "--code-splitting", "--outdir", folder, "main.ts"]);
  await Deno.chmod(folder, 0o755);
  for (const name of await listNames(folder)) {
    await Deno.chmod(join(folder, name), 0o644);
  }
}

/** Writes `pgraft.js`, the files that it reads, and the launcher `pgraft` into a folder. */
export async function buildBundle(folder: string): Promise<void> {
  const script = join(folder, "pgraft.js");
  // Not minified: the minifier inlines a `using` variable that is read once, and so never disposes of it.
  const args = ["bundle", "--keep-names", "-o", script, "main.ts"];
  await runBuildTool(Deno.execPath(), args);
  await Deno.chmod(folder, 0o755);
  await Deno.chmod(script, 0o644);
  for (const name of PIN_FILES) {
    const pins = await readSourceText(`pg/embedded/${name}`);
    await stageText(join(folder, name), pins);
  }
  await buildCtl(join(folder, "ctl"));
  const launcher = await fillTemplate("deploy/packaging/launcher.sh", { FLAGS: BUNDLE_FLAGS.join(" ") });
  await stageText(join(folder, "pgraft"), launcher, 0o755);
}
