import { join } from "node:path";
import { buildBundle, bundleProgram } from "../../../deploy/packaging/bundle.ts";
import { stagingFolder } from "../../../deploy/packaging/tools.ts";
import { BUNDLE_VARIABLE } from "../../kits/nodes/mod.ts";
import { runProgram } from "../../tools/programs.ts";

/** Returns the words of `--command`, or else builds the shipped bundle in a folder that the stack removes. */
export async function commandOrBundle(command: string | undefined, stack: AsyncDisposableStack): Promise<string[]> {
  if (command !== undefined) return command.split(" ");
  const { path } = stack.use(await stagingFolder());
  await buildBundle(path);
  return [join(path, "pgraft")];
}

/**
 * Calls `run` if the kits start their nodes from a bundle. Otherwise it builds one, and runs the benchmark at `mainUrl`
 * again with that. The nodes' user must be able to start backup workers, and may not read the sources' packages.
 */
export async function runOnBundle(mainUrl: string, run: () => Promise<void>): Promise<void> {
  if (Deno.env.has(BUNDLE_VARIABLE)) return await run();
  const folder = await Deno.makeTempDir({ prefix: "pgraft-bundle-" });
  try {
    Deno.env.set(BUNDLE_VARIABLE, await bundleProgram(folder));
    Deno.exitCode = await runProgram(["", mainUrl], mainUrl, Deno.args);
  } finally {
    await Deno.remove(folder, { recursive: true });
  }
}
