import { join } from "node:path";
import { VERSION } from "../../cli/mod.ts";
import config from "../../deno.json" with { type: "json" };
import { thirdPartyNotices } from "./dependencies.ts";
import { readSourceText, runBuildTool, stageText, stagingFolder } from "./tools.ts";

/** Runs the command of `deno task compile` with another output file. Types are left to `deno task check`. */
export async function compileBinary(file: string, env: Record<string, string> = {}): Promise<void> {
  const [, , ...args] = config.tasks.compile.command.split(" ");
  await runBuildTool(Deno.execPath(), ["compile", "--no-check", ...args.with(args.indexOf("-o") + 1, file)], { env });
}

/** Checks the flags and the embedded files without the compiler's runtime. The result cannot run. */
export async function rehearseCompile(): Promise<void> {
  await using staging = await stagingFolder();
  await compileBinary(join(staging.path, "pgraft"), { DENORT_BIN: Deno.execPath() });
}

/** Adds the licenses to a folder that holds the binary, and packs it into another folder. */
export async function archiveBinary(from: string, to: string): Promise<void> {
  await stageText(join(from, "LICENSE"), await readSourceText("LICENSE"));
  await stageText(join(from, "NOTICE"), await thirdPartyNotices());
  const archive = join(to, `pgraft-${VERSION}-${Deno.build.target}.tar.gz`);
  // Root keeps the archive's owner when it unpacks.
  const owner = Deno.build.os === "linux" ? ["--owner=0", "--group=0"] : ["--uid=0", "--gid=0"];
  await runBuildTool("tar", [...owner, "-czf", archive, "pgraft", "LICENSE", "NOTICE"], { cwd: from });
}
