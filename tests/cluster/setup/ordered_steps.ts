/** Runs one step of a test, and throws if it fails. */
export type OrderedStep = (name: string, run: () => unknown) => Promise<void>;

/** Returns a `t.step()` for steps that build on each other: the first failure ends the test. */
export function orderedSteps(t: Deno.TestContext): OrderedStep {
  return async (name, run) => {
    const hasPassed = await t.step(name, async () => void await run());
    if (!hasPassed) throw new Error(`Not tried: what follows "${name}"`);
  };
}
