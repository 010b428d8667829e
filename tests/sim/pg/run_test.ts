import { assertEquals, assertNotEquals } from "@std/assert";
import { simulatePg } from "./run.ts";

/** Simulates 20 seconds of random faults, and returns the log of all events. */
async function traceOf({ seed }: { seed: number }): Promise<string[]> {
  const lines: string[] = [];
  await simulatePg({ seed, faultsMs: 20_000, trace: (line) => lines.push(line) });
  return lines;
}

Deno.test("the failover simulator produces the same trace for the same seed", async () => {
  const first = await traceOf({ seed: 3 });
  const second = await traceOf({ seed: 3 });

  assertNotEquals(first, []);
  assertEquals(second, first);
});
