import { assertEquals } from "@std/assert";
import type { Context } from "./context.ts";
import { CpuWait } from "./cpu_wait.ts";

const FAILED_READING = 0;

Deno.test("CpuWait measures a wait only between two consecutive valid readings", () => {
  // A reading is the total time for which the process has waited for a CPU, so a wait is the difference of two.
  const readingsMs = [9000, FAILED_READING, 9010, 9015];
  const machine = { cpuWaitMs: () => 0 };
  const wait = new CpuWait({ nowMs: 0, machine } as Context);

  for (const totalMs of readingsMs) {
    machine.cpuWaitMs = () => totalMs;
    wait.measureAgent();
  }

  assertEquals(wait.worstMs, 9015 - 9010);
});
