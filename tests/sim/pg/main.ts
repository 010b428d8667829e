/**
 * `deno task sim --pg`: simulates PostgreSQL's failover under faults, one seed after the other.
 *
 * - `--seeds 200` runs many seeds, `--from N` the first of them
 * - `--seed N` replays one, with a readable trace
 * - `--until-failure` ends at the first seed that fails
 * - `--every-step` fails unless the seeds reach every kind of step of the agent
 * - `--upgrades` takes the seeds or scenarios in which an operator upgrades
 * - `--scenarios` runs the scripted scenarios for the rules in docs/internals/rules.md
 * - `--first R12,T3` begins with the scenarios of those rules and traps
 *
 * @module
 */
import { parseArgs } from "@std/cli/parse-args";
import { print } from "../../kits/base/print.ts";
import { rejectUnknownOption } from "../raft/arguments.ts";
import { parseIntegerOption } from "../raft/mod.ts";
import { simulatePg } from "./run.ts";
import type { SimScenario } from "./scenario_cluster.ts";
import { runScenario, SCENARIOS } from "./scenarios.ts";
import { UPGRADE_SCENARIOS } from "./scenarios_upgrade.ts";
import { unreachedSteps } from "./coverage.ts";

const DEFAULT_SEEDS = 200;

interface Totals {
  runs: number;
  failed: number;
  simulatedMs: number;
  events: number;
  readonly counts: Map<string, number>;
}

/** Which seeds to run. */
export interface PgSeeds {
  readonly from: number;
  readonly seeds: number;
  readonly untilFailure: boolean;
  readonly upgrades: boolean;
  readonly everyStep: boolean;
}

/** Runs seeds and prints what they did; returns the number of failures. */
async function runPgSeeds(options: PgSeeds): Promise<number> {
  const { from, seeds, untilFailure, upgrades } = options;
  const totals: Totals = { runs: 0, failed: 0, simulatedMs: 0, events: 0, counts: new Map() };
  for (let seed = from; seed < from + seeds; seed++) {
    totals.runs += 1;
    if (!await runOne(seed, upgrades, totals)) {
      totals.failed += 1;
      if (untilFailure) break;
    }
  }
  printTotals(totals);
  const unreached = options.everyStep ? unreachedSteps(totals.counts, upgrades ? "upgrades" : "faults") : [];
  if (unreached.length > 0) {
    print(`No seed reached these steps: ${unreached.join(", ")}. Add a fault that leads to each`);
  }
  return totals.failed + unreached.length;
}

async function runOne(seed: number, upgrades: boolean, totals: Totals): Promise<boolean> {
  try {
    const { simulatedMs, events, counts } = await simulatePg({ seed, upgrades });
    totals.simulatedMs += simulatedMs;
    totals.events += events;
    for (const [name, times] of counts) {
      totals.counts.set(name, (totals.counts.get(name) ?? 0) + times);
    }
    return true;
  } catch (error) {
    print(`seed ${seed}: ${error instanceof Error ? error.stack : error}`);
    print(`replay: deno task sim --pg${upgrades ? " --upgrades" : ""} --seed ${seed}`);
    return false;
  }
}

function printTotals(totals: Totals): void {
  const { runs, failed, simulatedMs, events, counts } = totals;
  const hours = (simulatedMs / 3_600_000).toFixed(1);
  print(`${runs} runs, ${failed} failed: ${hours} simulated hours, ` + `${events} events`);
  const sorted = [...counts].sort(([a], [b]) => a < b ? -1 : 1);
  print(sorted.map(([name, times]) => `${name} ${times}`).join(", "));
}

async function replay(seed: number, upgrades: boolean): Promise<number> {
  try {
    await simulatePg({ seed, upgrades, trace: print });
    print(`seed ${seed} holds`);
    return 0;
  } catch (error) {
    print(`seed ${seed}: ${error instanceof Error ? error.stack : error}`);
    return 1;
  }
}

function withRulesFirst(scenarios: readonly SimScenario[], text: string): SimScenario[] {
  const rulesIn = (words: string): Set<string> => new Set(words.match(/\b[RT]\d+\b/g));
  const wanted = rulesIn(text);
  const rankOf = ({ name }: SimScenario): number => wanted.isDisjointFrom(rulesIn(name)) ? 1 : 0;
  return scenarios.toSorted((one, other) => rankOf(one) - rankOf(other));
}

/** Prints a failure in the format of a failed seed, so that a planted bug counts as caught. */
async function playScenarios(scenarios: readonly SimScenario[], untilFailure: boolean): Promise<number> {
  let failed = 0;
  for (const scenario of scenarios) {
    try {
      await runScenario(scenario);
    } catch (error) {
      failed += 1;
      const said = error instanceof Error ? error.message : String(error);
      print(`seed 0: ${scenario.name}: ${said}`);
      if (untilFailure) return failed;
    }
  }
  print(`${scenarios.length} scenarios, ${failed} failed`);
  return failed;
}

/**
 * Runs the failover simulator's command line.
 *
 * @param args The arguments.
 * @returns The exit code: 0 if no invariant was violated.
 */
export async function runPgSimulator(args: string[]): Promise<number> {
  const flags = parseArgs(args, {
    string: ["seed", "seeds", "from", "first"],
    boolean: ["pg", "until-failure", "scenarios", "upgrades", "every-step"],
    unknown: rejectUnknownOption,
  });
  const upgrades = flags.upgrades === true;
  if (flags.scenarios) {
    const scenarios = withRulesFirst(upgrades ? UPGRADE_SCENARIOS : SCENARIOS, flags.first ?? "");
    const broken = await playScenarios(scenarios, flags["until-failure"] === true);
    if (broken > 0 || flags.seeds === undefined) return Math.min(1, broken);
  }
  if (flags.seed !== undefined) {
    return await replay(parseIntegerOption("seed", flags.seed, 1), upgrades);
  }
  const failed = await runPgSeeds({
    from: parseIntegerOption("from", flags.from, 1),
    seeds: parseIntegerOption("seeds", flags.seeds, DEFAULT_SEEDS),
    untilFailure: flags["until-failure"] === true,
    everyStep: flags["every-step"] === true,
    upgrades,
  });
  return failed === 0 ? 0 : 1;
}

if (import.meta.main) Deno.exitCode = await runPgSimulator(Deno.args);
