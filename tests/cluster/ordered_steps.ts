/**
 * Divides a long test of one cluster into named steps, which can share variables and pass on results.
 *
 * @module
 */
import { type PgCluster, type PgClusterOptions, withPgCluster } from "../kits/postgres/mod.ts";
import { type FaultUnderLoad, underLoad } from "../kits/postgres/scenario_kit.ts";

/** Runs a step and returns its result. A failure ends the test, because later steps would start from a broken state. */
export type Step = <T>(name: string, run: () => T | Promise<T>) => Promise<T>;

/** Returns the function that runs the steps of a test. */
export function orderedSteps(t: Deno.TestContext): Step {
  return async <T>(name: string, run: () => T | Promise<T>): Promise<T> => {
    const result = Promise.withResolvers<T>();
    const hasPassed = await t.step(name, async () => result.resolve(await run()));
    if (!hasPassed) throw new Error(`Not tried: what follows "${name}"`);
    return await result.promise;
  };
}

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
