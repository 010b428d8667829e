import { assert, assertEquals } from "@std/assert";
import { parseProcessStat, readProcessStat } from "./processes.ts";

/** Linux allows no PID above 2 ** 22. */
const IMPOSSIBLE_PID = 2 ** 30;

Deno.test("parseProcessStat() handles a command name that looks like fields", () => {
  // A line of /proc/PID/stat, as proc_pid_stat(5) describes it.
  const line = [
    "42 (a) S 7 (b c)", // The PID, and the command name "a) S 7 (b c".
    "T 7 42 41", // State, parent, process group, session.
    "0 -1 4194560 100 0 1 0",
    "250 13 0 0", // CPU ticks in user and in kernel mode, then those of children.
    "20 -5 1 0", // Priority, nice value, threads, an obsolete field.
    "987654 1000 200\n", // Start time, then memory sizes.
  ].join(" ");

  assertEquals(parseProcessStat(line), {
    state: "T",
    parent: 7,
    session: 41,
    cpuTicks: 250 + 13,
    nice: -5,
    startTime: "987654",
  });
});

Deno.test("readProcessStat() reads this process", () => {
  const stat = readProcessStat(Deno.pid);

  assert(stat !== null);
  assertEquals(stat.parent, Deno.ppid);
  assert(stat.cpuTicks >= 0);
});

Deno.test("readProcessStat() returns null for a process that does not exist", () => {
  assertEquals(readProcessStat(IMPOSSIBLE_PID), null);
});
