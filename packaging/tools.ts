import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

/** The root of the source tree. */
export const SOURCE_ROOT: string = fileURLToPath(
  new URL("..", import.meta.url),
);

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
export async function stageText(
  path: string,
  text: string,
  mode = 0o644,
): Promise<void> {
  await Deno.mkdir(dirname(path), { recursive: true });
  await Deno.writeTextFile(path, text);
  await Deno.chmod(path, mode);
}

/** Reads a file of the source tree. */
export function readSourceText(path: string): Promise<string> {
  return Deno.readTextFile(join(SOURCE_ROOT, path));
}
