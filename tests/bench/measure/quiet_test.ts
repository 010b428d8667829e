import { assertEquals } from "@std/assert";
import { cpuSharesBetween } from "./quiet.ts";

Deno.test("cpuSharesBetween() counts all but idle time as busy, and guest time only once", () => {
  // The columns of /proc/stat: user, nice, system, idle, iowait, irq, softirq, steal, guest and guest_nice.
  const stat = (ticks: string): string => `cpu  ${ticks}\ncpu0 1 2 3 4 5 6 7 8 9 10\n`;
  const before = stat("10 10 10 10 10 10 10 10 10 10");

  assertEquals(cpuSharesBetween(before, stat("10 10 10 210 10 10 10 10 10 10")), { busy: 0, stolen: 0 });
  assertEquals(cpuSharesBetween(before, stat("60 20 20 60 20 20 20 60 50 20")), { busy: 0.75, stolen: 0.25 });
  assertEquals(cpuSharesBetween(before, stat("10 10 10 160 10 10 10 60 10 10")), { busy: 0.25, stolen: 0.25 });
});
