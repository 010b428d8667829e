import { join } from "node:path";
import { V8_FLAGS } from "../../../base/mod.ts";
import { REPOSITORY_ROOT } from "../repository.ts";

/** The variable in which the test runner passes a bundle of pgraft. A bundle starts in a third of the time. */
export const BUNDLE_VARIABLE = "TEST_BUNDLE";

const BUNDLE = Deno.env.get(BUNDLE_VARIABLE);

/** The arguments of `deno` that run pgraft as the binary runs. */
export const RUN_PGRAFT: readonly string[] = [
  ...["run", "-A", V8_FLAGS],
  ...BUNDLE === undefined ? [join(REPOSITORY_ROOT, "main.ts")] : ["--no-config", "--unstable-no-legacy-abort", BUNDLE],
];

export function quoteForShell(words: readonly string[]): string {
  return words.map((word) => `'${word.replaceAll("'", "'\\''")}'`).join(" ");
}

/** The command that runs pgraft in a script. */
export const PGRAFT_IN_SHELL: string = quoteForShell([Deno.execPath(), ...RUN_PGRAFT]);
