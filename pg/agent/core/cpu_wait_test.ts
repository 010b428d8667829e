import { assertEquals } from "@std/assert";
import type { Context } from "./context.ts";
import { CpuWait } from "./cpu_wait.ts";

Deno.test("CpuWait ignores a failed reading, and does not count the next total as a wait", () => {
  // Cumulative waits, in which 0 is a failed reading. Only the last two are consecutive valid ones.
  const totalsMs = [9000, 0, 9010, 9015];
  const wait = new CpuWait({ nowMs: 0, machine: { cpuWaitMs: () => totalsMs.shift() ?? 0 } } as Context);
  while (totalsMs.length > 0) wait.measureAgent();

  assertEquals(wait.worstMs, 5);
});
