import { join } from "node:path";

/** A shell script that runs in a temporary directory. */
export interface TargetScript extends AsyncDisposable {
  readonly path: string;
  readonly directory: string;
}

/** Writes a script. */
export async function makeTargetScript(text: string): Promise<TargetScript> {
  const directory = await Deno.makeTempDir({ prefix: "pgraft-store-" });
  const path = join(directory, "my target");
  // A link, because temporary files may be on a file system that runs no programs.
  await Deno.symlink(join(import.meta.dirname ?? ".", "run_script.sh"), path);
  await Deno.writeTextFile(join(directory, "script"), `${text}\n`);
  return { path, directory, [Symbol.asyncDispose]: () => Deno.remove(directory, { recursive: true }) };
}
