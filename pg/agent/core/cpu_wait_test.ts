import { assertEquals } from "@std/assert";
import type { Context } from "./context.ts";
import { CpuWait } from "./cpu_wait.ts";

const FAILED_READING = 0;

/** The longest wait for a CPU that is derived from these readings of the kernel's cumulative wait time. */
function worstWaitAfter(totalsMs: readonly number[]): number {
  const machine = { cpuWaitMs: () => 0 };
  const wait = new CpuWait({ nowMs: 0, machine } as Context);
  for (const totalMs of totalsMs) {
    machine.cpuWaitMs = () => totalMs;
    wait.measureAgent();
  }
  return wait.worstMs;
}

Deno.test("CpuWait measures a wait only between two consecutive valid readings", () => {
  const worstMs = worstWaitAfter([9000, FAILED_READING, 9010, 9015]);

  assertEquals(worstMs, 9015 - 9010);
});
