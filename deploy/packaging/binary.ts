import { join } from "node:path";
import { BUNDLE_FLAGS, SIDE_MODULES } from "../../base/mod.ts";
import { VERSION } from "../../cli/mod.ts";
import { bundleProgram } from "./bundle.ts";
import { readDependencies, thirdPartyNotices } from "./dependencies.ts";
import { readSourceText, runBuildTool, stageText, stagingFolder } from "./tools.ts";
import { requireVersion } from "./verify.ts";

/** Compiles the bundle, with the flags that its launcher has. */
export async function compileBinary(file: string, env: Record<string, string> = {}): Promise<void> {
  await using staging = await stagingFolder();
  const script = await bundleProgram(staging.path);
  const includes = Object.keys(SIDE_MODULES).map((name) => `--include=${name}`);
  // A binary would keep its code cache in /tmp, where another user could plant code.
  const args = ["compile", "--no-check", "--no-code-cache", ...BUNDLE_FLAGS, ...includes, "-o", file, script];
  await runBuildTool(Deno.execPath(), args, { cwd: staging.path, env });
}

/** Compiles the binary and runs it, because the compiler also succeeds with a runtime that cannot start the program. */
export async function buildBinary(file: string): Promise<void> {
  await compileBinary(file);
  await requireVersion("The binary", file);
}

/** Checks the flags and the embedded files without the compiler's runtime. The result cannot run. */
export async function rehearseCompile(): Promise<void> {
  await using staging = await stagingFolder();
  await compileBinary(join(staging.path, "pgraft"), { DENORT_BIN: Deno.execPath() });
}

/** Adds the licenses to a folder that holds the binary, and packs it into another folder. */
export async function archiveBinary(from: string, to: string): Promise<void> {
  await stageText(join(from, "LICENSE"), await readSourceText("LICENSE"));
  await stageText(join(from, "NOTICE"), thirdPartyNotices(await readDependencies()));
  const archive = join(to, `pgraft-${VERSION}-${Deno.build.target}.tar.gz`);
  // Root keeps the archive's owner when it unpacks.
  await runBuildTool("tar", ["--owner=0", "--group=0", "-czf", archive, "pgraft", "LICENSE", "NOTICE"], { cwd: from });
}
