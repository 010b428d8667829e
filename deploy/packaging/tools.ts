import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { writeAll } from "../../base/mod.ts";

/** The root of the source tree. */
export const SOURCE_ROOT: string = fileURLToPath(new URL("../..", import.meta.url));

/** Where the tasks put what they build. */
export const DIST: string = join(SOURCE_ROOT, "dist");

/** Runs a build tool, by default in the source tree, and returns what it prints. */
export async function runBuildTool(
  program: string,
  args: readonly string[],
  options: Pick<Deno.CommandOptions, "cwd" | "env"> = {},
): Promise<string> {
  const { success, stdout, stderr } = await new Deno.Command(program, {
    args: [...args],
    cwd: SOURCE_ROOT,
    stdin: "null",
    ...options,
  }).output();
  const decoder = new TextDecoder();
  if (success) return decoder.decode(stdout);
  const said = decoder.decode(stdout) + decoder.decode(stderr);
  throw new Error(`${program} ${args.join(" ")} failed:\n${said}`);
}

/** Writes a file of a package and creates its folders. The umask does not affect the file's mode. */
export async function stageText(path: string, text: string, mode = 0o644): Promise<void> {
  await Deno.mkdir(dirname(path), { recursive: true });
  await Deno.writeTextFile(path, text);
  await Deno.chmod(path, mode);
}

/** Reads a file of the source tree. */
export function readSourceText(path: string): Promise<string> {
  return Deno.readTextFile(join(SOURCE_ROOT, path));
}

/** Reads a file of the source tree, and replaces each `@NAME@` with its value. */
export async function fillTemplate(path: string, values: Readonly<Record<string, string>>): Promise<string> {
  const text = await readSourceText(path);
  return text.replace(/@([A-Z]+)@/g, (all, name) => values[name] ?? all);
}

/** Creates a temporary folder that is removed with its content when it is disposed of. */
export async function stagingFolder(): Promise<{ readonly path: string } & AsyncDisposable> {
  const path = await Deno.makeTempDir({ prefix: "pgraft-package-" });
  return { path, [Symbol.asyncDispose]: () => Deno.remove(path, { recursive: true }) };
}

/** Prints a line of a task's result. */
export async function printBuilt(line: string): Promise<void> {
  await writeAll(Deno.stdout, `${line}\n`);
}
