import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { runInputs } from "../run.ts";
import { TARGETS } from "../targets.ts";

/** Inputs that once took too much of a processor. */
const FOUND = [["router", 859894208, "12,000 tiny notices"], [
  "peers",
  859793389,
  "a header with 7,000 spaces inside",
]] as const;

for (const [name, seed, what] of FOUND) {
  Deno.test(`${name} is not held up by ${what}`, async () => {
    await using target = await present(TARGETS.get(name), "a target")();
    const { failure } = await runInputs({ target, seed, inputs: 1, untilMs: Infinity, onBatch: () => {} });
    assertEquals(failure?.why, undefined);
  });
}
