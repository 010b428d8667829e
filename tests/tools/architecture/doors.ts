/**
 * Checks that the exports of every public `mod.ts` are documented.
 *
 * @module
 */
import { judgeDocumentation } from "./doc_lint.ts";

/** The folders with a public interface. Package replacements and tests have none. */
const FOLDERS = ["base", "raft", "pg", "server", "cli"];

async function findDoors(folder: string): Promise<string[]> {
  const found: string[] = [];
  for await (const { name, isDirectory } of Deno.readDir(folder)) {
    if (isDirectory) found.push(...await findDoors(`${folder}/${name}`));
    if (name === "mod.ts") found.push(`${folder}/${name}`);
  }
  return found.sort();
}

/** Lints all entry points together, so that each may refer to types that another exports. */
async function lintDoors(doors: readonly string[]): Promise<string[]> {
  const { success, stderr } = await new Deno.Command(Deno.execPath(), {
    args: ["doc", "--lint", ...doors],
    env: { NO_COLOR: "1" },
    stdout: "null",
  }).output();
  return judgeDocumentation(new TextDecoder().decode(stderr), success);
}

if (import.meta.main) {
  const doors = (await Promise.all(FOLDERS.map(findDoors))).flat();
  const problems = await lintDoors(doors);
  const lines = problems.length > 0
    ? problems
    : [`Documented: ${doors.length} modules`];
  await new Blob([`${lines.join("\n")}\n`]).stream().pipeTo(
    Deno.stdout.writable,
    { preventClose: true },
  );
  Deno.exitCode = problems.length > 0 ? 1 : 0;
}
