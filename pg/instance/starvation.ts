import { readProcessStat } from "../../base/mod.ts";
import type { InstanceContext } from "./instance_context.ts";
import { pidsIn } from "./processes.ts";

/** With more runnable threads than this for each processor, the machine is short of processor time. */
const THREADS_PER_PROCESSOR = 2;

/** What the kernel says of the machine and of the server's processes. */
export interface MachineLoad {
  /** The text of /proc/loadavg. */
  readonly loadavg: string;
  readonly processors: number;
  /** The state letter of each process of the server. */
  readonly states: readonly string[];
}

/** Whether load explains a slow server. It does not if a process is stopped (T, t) or waits for the disk (D). */
export function isExplainedByLoad(
  { loadavg, processors, states }: MachineLoad,
): boolean {
  const [average = 0, , , runnable = 0] = loadavg.split(" ").map(parseFloat);
  return Math.max(average, runnable) > THREADS_PER_PROCESSOR * processors &&
    !states.some((state) => /[TtD]/.test(state));
}

/** Whether a server that answers late is only short of processor time. */
export function isServerStarved({ dataDir }: InstanceContext): boolean {
  return isExplainedByLoad({
    loadavg: readLoadavg(),
    processors: navigator.hardwareConcurrency,
    states: pidsIn(dataDir).flatMap((pid) => readProcessStat(pid)?.state ?? []),
  });
}

function readLoadavg(): string {
  try {
    return Deno.readTextFileSync("/proc/loadavg");
  } catch {
    // A hardened service may not see the file. The server then gets no extra time.
    return "0";
  }
}
