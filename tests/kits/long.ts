/** The variable that `deno task test:long` sets. */
export const LONG_VARIABLE = "TEST_LONG";

/** Whether the steps run that the suite has no time for. `deno task test:long cluster` runs them. */
export const IS_LONG_RUN: boolean = Deno.env.has(LONG_VARIABLE);

/** Marks such a step, in the list of what it needs. */
export const ONLY_LONG = "test:long";

/** Defines a test that stays beside its relatives, but that only `deno task test:long` runs. */
export function longTest(name: string, fn: (t: Deno.TestContext) => Promise<void>): void {
  if (IS_LONG_RUN) Deno.test(name, fn);
}
