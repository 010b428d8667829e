/**
 * Divides a long test of one cluster into named steps, which can share variables and pass on results.
 *
 * @module
 */
import { type PgCluster, type PgClusterOptions, withPgCluster } from "../kits/postgres/mod.ts";
import { type FaultUnderLoad, underLoad } from "../kits/postgres/scenario_kit.ts";
import { orderedSteps, type Step } from "../kits/steps.ts";

/** Defines a test with steps on a new cluster. */
export function testSteps(
  name: string,
  options: PgClusterOptions,
  run: (cluster: PgCluster, step: Step) => Promise<void>,
): void {
  Deno.test(name, (t) => withPgCluster(options, (cluster) => run(cluster, orderedSteps(t))));
}

/** Like {@linkcode testSteps}, under a light write load. No acknowledged row may be lost. */
export function testStepsUnderLoad(
  name: string,
  options: PgClusterOptions,
  run: (scenario: FaultUnderLoad, step: Step) => Promise<void>,
): void {
  testSteps(name, options, (cluster, step) => underLoad(cluster, (scenario) => run(scenario, step), "light"));
}
