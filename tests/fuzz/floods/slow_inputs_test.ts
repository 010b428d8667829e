/**
 * Replays inputs for which the fuzzer once measured too much CPU time. A "target" is a component that the fuzzer runs
 * in this process, and a seed always generates the same input for it. Each test's name says what its seed generates.
 * The fuzzer allows an input 20 ms of CPU time, or 50 ms if the target handles it asynchronously.
 *
 * @module
 */
import { assertEquals } from "@std/assert";
import { present } from "../../../base/mod.ts";
import { runInputs } from "../run.ts";
import { TARGETS } from "../targets.ts";

/** Sends one input to a target, and returns the fuzzer's complaint, such as excessive CPU time, if it has one. */
async function replayInput(targetName: string, { seed }: { seed: number }): Promise<string | undefined> {
  const openTarget = present(TARGETS.get(targetName), "a target");
  await using target = await openTarget();
  const { failure } = await runInputs({ target, seed, inputs: 1, untilMs: Infinity, onBatch: () => {} });
  return failure?.why;
}

Deno.test("the router is not slowed down by 12,000 tiny notices", async () => {
  const complaint = await replayInput("router", { seed: 859894208 });

  assertEquals(complaint, undefined);
});

Deno.test("a node's Raft port is not slowed down by a header with 7,000 spaces inside", async () => {
  const complaint = await replayInput("peers", { seed: 859793389 });

  assertEquals(complaint, undefined);
});
