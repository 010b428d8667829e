import { join } from "node:path";
import { V8_FLAGS } from "../../../base/mod.ts";
import { REPOSITORY_ROOT } from "../repository.ts";
import { LANE_VARIABLE } from "../base/ports.ts";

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

/**
 * Under the test runner, each node gets its own session, because Linux divides CPU time between sessions first. A node
 * in the test's session starves the test, and is itself starved by other tests' nodes, which raise the priority of
 * their sessions. The runner terminates the nodes of an interrupted test.
 */
export const IS_IN_LANE: boolean = Deno.env.has(LANE_VARIABLE);
/** The prefix that does the same for a node that a shell script starts. */
export const NODE_LAUNCHER: string = IS_IN_LANE ? "setsid" : "";
