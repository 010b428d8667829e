import { parseProcessStat, readKernelFile, readProcessStat } from "../../../base/mod.ts";

/** The resource usage of a process. */
export interface Usage {
  /** User and system CPU time of all threads. */
  readonly cpuSeconds: number;
  readonly residentBytes: number;
}

/** The unit of times in /proc: USER_HZ, 100 on every Linux that Deno runs on. */
const TICKS_PER_SECOND = 100;
const KB = 1024;

/**
 * Reads the resource usage of processes. Linux only.
 *
 * @param pids The PIDs of running processes.
 * @returns Their usage, in the same order.
 */
export function readUsage(pids: readonly number[]): Promise<Usage[]> {
  return Promise.all(pids.map(async (pid) => ({
    cpuSeconds: parseCpuSeconds(await readProc(pid, "stat")),
    residentBytes: parseResidentBytes(await readProc(pid, "status")),
  })));
}

/**
 * Adds CPU times up.
 *
 * @param usages The usage of each process.
 * @returns The total CPU seconds.
 */
export function sumCpuSeconds(usages: readonly Usage[]): number {
  return usages.reduce((sum, { cpuSeconds }) => sum + cpuSeconds, 0);
}

/**
 * Reads the CPU time out of /proc/PID/stat.
 *
 * @param stat The file's text.
 * @returns User and system time.
 */
export function parseCpuSeconds(stat: string): number {
  return parseProcessStat(stat).cpuTicks / TICKS_PER_SECOND;
}

/**
 * Reads the resident memory out of /proc/PID/status.
 *
 * @param status The file's text.
 * @returns The memory, or NaN for a process that has ended.
 */
function parseResidentBytes(status: string): number {
  return Number(/^VmRSS:\s+(\d+) kB$/m.exec(status)?.[1]) * KB;
}

/** The positions of utime, stime, cutime and cstime in /proc/PID/stat, counted from the field after the command. */
const CPU_FIELDS = { from: 11, to: 15 };

/** The CPU time of a process and of all its descendants, including those that have exited. */
export function readTreeCpuSeconds(pid: number): number {
  const stat = readKernelFile(`/proc/${pid}/stat`);
  if (stat === null) return 0;
  const ticks = stat.slice(stat.lastIndexOf(")") + 2).split(" ").slice(CPU_FIELDS.from, CPU_FIELDS.to).map(Number);
  const ownSeconds = ticks.reduce((sum, count) => sum + count, 0) / TICKS_PER_SECOND;
  return childrenOf(pid).reduce((sum, child) => sum + readTreeCpuSeconds(child), ownSeconds);
}

function childrenOf(parent: number): number[] {
  const pids = [...Deno.readDirSync("/proc")].map(({ name }) => Number(name)).filter(Number.isInteger);
  return pids.filter((pid) => readProcessStat(pid)?.parent === parent);
}

/** The CPU time that all processes and the kernel have used since the machine was started. */
export function readMachineCpuSeconds(): number {
  const [user = 0, nice = 0, system = 0] = Deno.readTextFileSync("/proc/stat").split(/\s+/).slice(1, 4).map(Number);
  return (user + nice + system) / TICKS_PER_SECOND;
}

/** The bytes that have crossed the loopback interface. */
export function readLinkBytes(): number {
  return Number(/\blo:\s*(\d+)/.exec(Deno.readTextFileSync("/proc/net/dev"))?.[1]);
}

function readProc(pid: number, file: string): Promise<string> {
  return Deno.readTextFile(`/proc/${pid}/${file}`);
}
