/**
 * Test steps that build on each other. Unlike with `t.step()`, a failure ends the test, because the later steps would
 * start from a broken state and only wait for their timeouts.
 *
 * @module
 */

/** Runs a step of one test, and returns its result. */
export type Step = <T>(name: string, run: (t: Deno.TestContext) => T | Promise<T>) => Promise<T>;

/** Runs a step and returns its result. It throws if the step fails. */
export async function step<T>(
  t: Deno.TestContext,
  name: string,
  run: (t: Deno.TestContext) => T | Promise<T>,
): Promise<T> {
  const result = Promise.withResolvers<T>();
  const hasPassed = await t.step(name, async (t) => result.resolve(await run(t)));
  if (!hasPassed) throw new Error(`Not tried: what follows "${name}"`);
  return await result.promise;
}

/** Returns {@linkcode step} for one test. */
export function orderedSteps(t: Deno.TestContext): Step {
  return (name, run) => step(t, name, run);
}
