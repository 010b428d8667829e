/**
 * Measures the CPU time of a job's processes, and the machine's load meanwhile.
 *
 * @module
 */
import { listPids, readKernelFile } from "../../../base/mod.ts";

const SAMPLE_MS = 2000;
const TICKS_PER_SECOND = 100;
/** Positions in /proc/PID/stat after the command's name: the parent, and utime, stime, cutime and cstime. */
const STAT_FIELDS = { parent: 1, firstTime: 11, lastTime: 14 };

/** The CPU time of a process and all its descendants, including those that have been waited for. */
function ticksOfTree(root: number): number {
  const processes = listPids().map((pid) => {
    const stat = readKernelFile(`/proc/${pid}/stat`) ?? "";
    const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ").map(Number);
    const ticks = fields.slice(STAT_FIELDS.firstTime, STAT_FIELDS.lastTime + 1).reduce((sum, one) => sum + one, 0);
    return { pid, parent: fields[STAT_FIELDS.parent], ticks };
  });
  const children = Map.groupBy(processes, ({ parent }) => parent);
  const tree = processes.filter(({ pid }) => pid === root);
  for (const { pid } of tree) tree.push(...children.get(pid) ?? []);
  return tree.reduce((sum, { ticks }) => sum + ticks, 0);
}

export interface Usage {
  /** The mean number of CPUs in use; null if the job ended before the first sample. */
  readonly cpus: number | null;
  readonly load: number;
}

/** Samples a process tree until it is disposed of. */
export class UsageMeter {
  readonly #timer = setInterval(() => this.#sample(), SAMPLE_MS);
  readonly #startMs = performance.now();
  readonly #loads = [Deno.loadavg()[0] ?? 0];
  #sampledMs = 0;
  #ticks = 0;
  #lastTreeTicks = 0;

  constructor(private readonly pid: number) {}

  get usage(): Usage {
    const cpuMs = this.#ticks / TICKS_PER_SECOND * 1000;
    const load = this.#loads.reduce((sum, one) => sum + one) / this.#loads.length;
    return {
      cpus: this.#sampledMs === 0 ? null : Number((cpuMs / this.#sampledMs).toFixed(2)),
      load: Number(load.toFixed(1)),
    };
  }

  [Symbol.dispose](): void {
    clearInterval(this.#timer);
  }

  #sample(): void {
    // The tree's total drops when a PID namespace is killed, because nobody waits for its processes.
    const treeTicks = ticksOfTree(this.pid);
    this.#ticks += Math.max(0, treeTicks - this.#lastTreeTicks);
    this.#lastTreeTicks = treeTicks;
    this.#sampledMs = performance.now() - this.#startMs;
    this.#loads.push(Deno.loadavg()[0] ?? 0);
  }
}
