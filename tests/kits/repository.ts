import { cp } from "node:fs/promises";
import { join } from "node:path";

export const REPOSITORY_ROOT: string = join(import.meta.dirname ?? ".", "../..");

/**
 * Copies files and folders of the repository into `target`.
 *
 * @param replacements The new contents of files in the copy, by their relative paths.
 */
export async function copyRepository(
  target: string,
  paths: readonly string[],
  replacements: ReadonlyMap<string, string> = new Map(),
): Promise<void> {
  for (const path of paths) await cp(join(REPOSITORY_ROOT, path), join(target, path), { recursive: true });
  for (const [path, text] of replacements) await Deno.writeTextFile(join(target, path), text);
  // Under root, the nodes run as another user.
  await Deno.chmod(target, 0o755);
}
