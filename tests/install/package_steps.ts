import { join } from "node:path";
import { runTool } from "../kits/programs.ts";
import { REPOSITORY_ROOT } from "../kits/repository.ts";

/** A temporary folder for packages. Disposal removes it. */
export interface PackageFolder extends AsyncDisposable {
  readonly path: string;
}

/** Creates a folder that every user of a container can read. */
export async function createPackageFolder(): Promise<PackageFolder> {
  const path = await Deno.makeTempDir({ prefix: "pgraft-packages-" });
  await Deno.chmod(path, 0o755);
  return { path, [Symbol.asyncDispose]: () => Deno.remove(path, { recursive: true }) };
}

/**
 * The command line of the release workflow's check: a failover, a backup and a restore. It fails unless all three
 * succeed. It contains the script, so that it also runs in a container.
 */
export function artifactCheck(program: string): string[] {
  const script = Deno.readTextFileSync(join(REPOSITORY_ROOT, ".ci/check-artifact"));
  return ["bash", "-c", script, "check-artifact", program];
}

/** Runs commands in the source tree. `deno` is the one that runs the test. */
export function runInSourceTree(script: string): Promise<string> {
  return runTool(["sh", "-ec", `deno() { "$0" "$@"; }\n${script}`, Deno.execPath()], { cwd: REPOSITORY_ROOT });
}
