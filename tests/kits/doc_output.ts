/**
 * Saves the output of the documentation's commands in `dist/doc-output`, from where writers copy it.
 *
 * @module
 */
import { dirname, join, relative } from "node:path";
import { fileURLToPath } from "node:url";
import { REPOSITORY_ROOT } from "./repository.ts";

/** The texts that this test file has read, by block reference. Replacements can give one block several. */
const blocks = new Map<string, Set<string>>();

/** Registers a block's text, so that {@linkcode saveDocOutput} recognizes the scripts that contain it. */
export function trackDocBlock(reference: string, text: string): void {
  blocks.set(reference, (blocks.get(reference) ?? new Set<string>()).add(text.trim()));
}

/** Maps `docs/start/docker.md#up` to `start/docker/up.txt`. */
function fileOf(reference: string): string {
  return `${reference.replace(/^docs\//, "").replace(".md#", "/")}.txt`;
}

/** Appends a command's output to the file of each tracked block that occurs in one of its arguments. */
export async function saveDocOutput(
  args: readonly string[],
  code: number,
  output: string,
  directory: string = join(REPOSITORY_ROOT, "dist/doc-output"),
): Promise<void> {
  for (const [reference, texts] of blocks) {
    const script = args.find((arg) => [...texts].some((text) => arg.includes(text)));
    if (script === undefined) continue;
    const test = relative(REPOSITORY_ROOT, fileURLToPath(Deno.mainModule));
    const entry = `=== ${new Date().toISOString()} ${test}\n${script.trim()}\n--- exit code ${code}\n${output}\n`;
    const path = join(directory, fileOf(reference));
    try {
      await Deno.mkdir(dirname(path), { recursive: true });
      await Deno.writeTextFile(path, entry, { append: true });
    } catch (error) {
      // After a run as root, other users cannot write to dist. That must not fail their tests.
      if (!(error instanceof Deno.errors.PermissionDenied)) throw error;
    }
  }
}
