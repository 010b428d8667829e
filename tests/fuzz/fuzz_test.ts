import { assert, assertEquals, assertMatch } from "@std/assert";
import { present, seededRandom } from "../../base/mod.ts";
import { mutate, noise } from "./mutate.ts";
import { BATCH, type FuzzFailure, runInputs } from "./run.ts";
import type { FuzzTarget, FuzzVector } from "./target.ts";
import { TARGETS } from "./targets.ts";

/** A target with one way, and what is wrong with it. */
function targetOf(
  faults: Partial<FuzzVector>,
  state = (): string => "",
): FuzzTarget {
  return {
    ways: [{
      name: "the way",
      weight: 1,
      mayChange: false,
      make: (random) => mutate(random, noise(random)),
      take: () => {},
      ...faults,
    }],
    state,
    examine: () => Promise.resolve(),
    [Symbol.asyncDispose]: () => Promise.resolve(),
  };
}

async function run(
  target: FuzzTarget,
  seed = 1,
  inputs = 2 * BATCH,
): Promise<FuzzFailure | null> {
  const onBatch = (): void => {};
  const { failure } = await runInputs({
    target,
    seed,
    inputs,
    untilMs: Infinity,
    onBatch,
  });
  return failure;
}

const refuseZ = (input: Uint8Array): void => {
  if (input.includes(90)) throw new TypeError("A Z");
};

Deno.test("runInputs() names the seed that replays a failure, and makes its input smaller", async () => {
  for (
    const take of [
      refuseZ,
      async (input: Uint8Array): Promise<void> => {
        await Promise.resolve();
        refuseZ(input);
      },
    ]
  ) {
    const failure = await run(targetOf({ take }));
    assert(failure);
    assertMatch(failure.why, /A Z/);
    assertEquals([...failure.input ?? []], [90]);
    const again = await run(targetOf({ take }), failure.seed, 1);
    assertEquals([again?.seed, again?.input], [failure.seed, failure.input]);
  }
});

Deno.test("runInputs() finds what a batch leaves behind", async () => {
  let count = 0;
  const take = (): void => void (count += 1);
  const changed = await run(targetOf({ take }, () => `${count}`));
  assertMatch(changed?.why ?? "", /Strangers have changed the state/);
  assertEquals(
    await run(targetOf({ take, mayChange: true }, () => `${count}`)),
    null,
  );

  const stray = targetOf({
    take: () => void Promise.reject(new Error("a stray")),
  });
  const caught = await run(stray, 1, 1);
  assertMatch(caught?.why ?? "", /Nobody caught: Error: a stray/);
});

Deno.test("mutate() makes the same of the same numbers", () => {
  for (let seed = 0; seed < 100; seed++) {
    const make = (): Uint8Array =>
      mutate(seededRandom(seed), new Uint8Array(50));
    assertEquals(make(), make());
  }
});

/** Enough to see that each way still leads somewhere; `deno task test:long fuzz` does the rest. */
const FEW = 50;

for (const [name, open] of TARGETS) {
  Deno.test(`${name} takes a few hostile inputs of each way`, async () => {
    await using target = await open();
    for (const way of target.ways) {
      const before = target.state();
      for (let seed = 0; seed < FEW; seed++) {
        await way.take(way.make(seededRandom(seed)));
      }
      if (!way.mayChange) assertEquals(target.state(), before, way.name);
      await target.examine();
    }
  });
}

/** Inputs that once took too much of a processor. */
const FOUND = [
  ["router", 859894208, "12,000 tiny notices"],
  ["peers", 859793389, "a header with 7,000 spaces inside"],
] as const;

for (const [name, seed, what] of FOUND) {
  Deno.test(`${name} is not held up by ${what}`, async () => {
    await using target = await present(TARGETS.get(name), "a target")();
    assertEquals((await run(target, seed, 1))?.why, undefined);
  });
}
