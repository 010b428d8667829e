/**
 * Runs a test step that later steps build on, and returns its result. Unlike `t.step()`, it ends the test if the step
 * fails, because the later steps would only wait for their timeouts.
 */
export async function step<T>(t: Deno.TestContext, name: string, run: () => T | Promise<T>): Promise<T> {
  const result = Promise.withResolvers<T>();
  const hasPassed = await t.step(name, async () => result.resolve(await run()));
  if (!hasPassed) throw new Error(`Not tried: what follows "${name}"`);
  return await result.promise;
}
