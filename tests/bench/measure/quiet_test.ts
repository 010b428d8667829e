import { assertEquals } from "@std/assert";
import { cpuSharesBetween } from "./quiet.ts";

/** The columns of /proc/stat, in order. */
const COLUMNS = ["user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal", "guest", "guestNice"] as const;
const TICKS_AT_START = 10;

/** The text of /proc/stat after these further ticks. Only its first line, the sum of all CPUs, should be read. */
function statAfter(ticks: Partial<Record<typeof COLUMNS[number], number>>): string {
  const totals = COLUMNS.map((column) => TICKS_AT_START + (ticks[column] ?? 0));
  return `cpu  ${totals.join(" ")}\ncpu0 1 2 3 4 5 6 7 8 9 10\n`;
}

const START = statAfter({});

Deno.test("cpuSharesBetween() reports an idle machine as not busy", () => {
  const shares = cpuSharesBetween(START, statAfter({ idle: 200 }));

  assertEquals(shares, { busy: 0, stolen: 0 });
});

Deno.test("cpuSharesBetween() counts stolen time as busy too", () => {
  const shares = cpuSharesBetween(START, statAfter({ idle: 150, steal: 50 }));

  assertEquals(shares, { busy: 0.25, stolen: 0.25 });
});

Deno.test("cpuSharesBetween() counts all but idle time as busy", () => {
  const work = { user: 50, nice: 10, system: 10, iowait: 10, irq: 10, softirq: 10 };

  const shares = cpuSharesBetween(START, statAfter({ ...work, steal: 50, idle: 50 }));

  assertEquals(shares, { busy: 0.75, stolen: 0.25 });
});

Deno.test("cpuSharesBetween() ignores guest time, which the kernel includes in user and nice time", () => {
  const shares = cpuSharesBetween(START, statAfter({ user: 40, nice: 10, guest: 40, guestNice: 10, idle: 150 }));

  assertEquals(shares, { busy: 0.25, stolen: 0 });
});
