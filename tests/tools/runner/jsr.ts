/**
 * `deno task test:jsr [PATH…] [FLAG…]` checks the types and runs the quick tests with the published `@std` packages
 * instead of their stand-ins. It needs to reach JSR.
 *
 * It works in a temporary copy of the checkout whose `deno.json` has no `links`. A `--config` flag would not be enough:
 * the tests start nodes and the bundler, which find `deno.json` by themselves.
 *
 * @module
 */
import { copyRepository, REPOSITORY_ROOT } from "../../kits/repository.ts";

const NOT_COPIED = [".git", ".env", "coverage", "dist", "node_modules"];
const STEPS = [["task", "jsr"], ["check"], ["task", "test", ...Deno.args, "--quick"]];

/** Runs the steps up to the first failure, and returns its exit code. */
async function runSteps(cwd: string): Promise<number> {
  for (const args of STEPS) {
    const step = new Deno.Command(Deno.execPath(), { args, cwd }).spawn();
    // The step ends at Ctrl-C. This process stays, to remove the copy.
    const interrupt = (): void => step.kill("SIGINT");
    Deno.addSignalListener("SIGINT", interrupt);
    const { code } = await step.status;
    Deno.removeSignalListener("SIGINT", interrupt);
    if (code !== 0) return code;
  }
  return 0;
}

const copy = await Deno.makeTempDir({ prefix: "pgraft-jsr-" });
try {
  const entries = await Array.fromAsync(Deno.readDir(REPOSITORY_ROOT), ({ name }) => name);
  await copyRepository(copy, entries.filter((name) => !NOT_COPIED.includes(name)));
  Deno.exitCode = await runSteps(copy);
} finally {
  await Deno.remove(copy, { recursive: true });
}
