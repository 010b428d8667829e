import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { runInputs } from "../run.ts";
import { TARGETS } from "../targets.ts";

/** Inputs that once took too much CPU time. The fuzzer regenerates each from its seed. */
const SLOW_INPUTS = [
  { name: "router", seed: 859894208, description: "12,000 tiny notices" },
  { name: "peers", seed: 859793389, description: "a header with 7,000 spaces inside" },
];

for (const { name, seed, description } of SLOW_INPUTS) {
  Deno.test(`the fuzz target ${name} is not slowed down by ${description}`, async () => {
    await using target = await present(TARGETS.get(name), "a target")();

    const { failure } = await runInputs({ target, seed, inputs: 1, untilMs: Infinity, onBatch: () => {} });

    assertEquals(failure?.why, undefined);
  });
}
