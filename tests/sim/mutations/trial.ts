import { join } from "node:path";
import { copyRepository, REPOSITORY_ROOT } from "../../kits/repository.ts";
import { patchedFiles, type PlantedBug } from "./patch.ts";

/** The parts of the repository that the simulator needs. */
const NEEDED = [
  "base",
  "pg",
  "raft",
  "server",
  "tests/kits/base",
  "tests/kits/pg",
  "tests/sim",
  "deploy/std_stand_ins",
  "deno.json",
  "deno.lock",
];
const DEFAULT_STEPS = 20_000;
/** Stops a simulation that a bug has sent into an endless loop. */
const TRIAL_TIMEOUT_MS = 600_000;

/** The result of simulating a planted bug. */
export interface Trial {
  readonly bug: PlantedBug;
  /** The seed that caught the bug, 0 for a scenario or the search, or null if it was not caught. */
  readonly seed: number | null;
  /** The first line of the violation, or else of the simulator's output. */
  readonly said: string;
  readonly tookMs: number;
}

/**
 * Plants a bug in a copy of the tree and simulates that, seed by seed.
 *
 * @returns Whether and how the bug was caught.
 * @throws {PatchError} When the patch does not apply.
 */
export async function tryBug(bug: PlantedBug): Promise<Trial> {
  const startedAtMs = performance.now();
  const copy = await Deno.makeTempDir({ prefix: "pgraft-planted-" });
  try {
    const patched = await patchedFiles(bug, (file) => Deno.readTextFile(join(REPOSITORY_ROOT, file)));
    await copyRepository(copy, NEEDED, patched);
    const output = await simulate(copy, bug);
    return judge(bug, output, performance.now() - startedAtMs);
  } finally {
    await Deno.remove(copy, { recursive: true });
  }
}

async function simulate(copy: string, bug: PlantedBug): Promise<string> {
  const { seeds, steps = DEFAULT_STEPS, simulator = "raft" } = bug;
  const which = {
    raft: ["tests/sim/raft/main.ts", "--steps", String(steps)],
    pg: ["tests/sim/pg/main.ts", "--scenarios", "--first", bug.standsFor],
    upgrade: ["tests/sim/pg/main.ts", "--upgrades", "--scenarios"],
    archive: ["tests/sim/archive/main.ts"],
    search: ["tests/sim/search/main.ts", "small", "three_changes"],
  }[simulator];
  const signal = AbortSignal.timeout(TRIAL_TIMEOUT_MS);
  const child = new Deno.Command(Deno.execPath(), {
    args: [...["run", "-A", ...which], ...simulator === "search" ? [] : ["--until-failure", "--seeds", String(seeds)]],
    cwd: copy,
    env: { NO_COLOR: "1" },
    stdin: "null",
    stderr: "piped",
    signal,
  });
  const { stdout, stderr } = await child.output();
  if (signal.aborted) return "The time ran out before the last seed";
  const decoder = new TextDecoder();
  return decoder.decode(stdout) + decoder.decode(stderr);
}

/** Only a reported violation counts as caught. A patched copy that fails to start does not. */
function judge(bug: PlantedBug, output: string, tookMs: number): Trial {
  const caught = (bug.simulator === "search" ? /^()Violation: (.*)$/m : /^seed (\d+): (.*)$/m).exec(output);
  const said = caught?.[2] ?? output.trim().split("\n").at(0) ?? "";
  const fits = caught !== null && said.includes(bug.says ?? "");
  return { bug, seed: fits ? Number(caught[1]) : null, said, tookMs };
}
