import { assertEquals } from "@std/assert";
import { simulatePg } from "./run.ts";

async function traceOf(seed: number): Promise<string[]> {
  const lines: string[] = [];
  await simulatePg({ seed, faultsMs: 20_000, trace: (line) => lines.push(line) });
  return lines;
}

Deno.test("the failover simulator produces the same trace for the same seed", async () => {
  assertEquals(await traceOf(3), await traceOf(3));
});
