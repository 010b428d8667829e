import { assert, assertEquals } from "@std/assert";
import { parseProcessStat, readProcessStat } from "./processes.ts";

Deno.test("parseProcessStat() handles a command name that looks like fields", () => {
  // The command name is "a) S 7 (b c". CPU time is 250 user ticks plus 13 system ticks.
  const text = "42 (a) S 7 (b c) T 7 42 41 0 -1 4194560 100 0 1 0 250 13 0 0 20 -5 1 0 987654 1000 200\n";
  assertEquals(parseProcessStat(text), {
    state: "T",
    parent: 7,
    session: 41,
    cpuTicks: 263,
    nice: -5,
    startTime: "987654",
  });
});

Deno.test("readProcessStat() reads this process, and returns null for an impossible PID", () => {
  const own = readProcessStat(Deno.pid);
  assertEquals(own?.parent, Deno.ppid);
  assert((own?.cpuTicks ?? -1) >= 0);
  assertEquals(readProcessStat(2 ** 30), null);
});
