/** Fields of /proc/PID/stat. */
export interface ProcessStat {
  /** The state, such as `T` for stopped and `Z` for a zombie. */
  readonly state: string;
  readonly parent: number;
  /** The PID of the session leader. */
  readonly session: number;
  /** User and system time, in the kernel's ticks. */
  readonly cpuTicks: number;
  /** The nice value of the main thread. */
  readonly nice: number;
  /** The start time in ticks since boot. Together with the PID it identifies the process. */
  readonly startTime: string;
}

/**
 * Parses /proc/PID/stat.
 *
 * @param text The file's text.
 * @returns The fields.
 */
export function parseProcessStat(text: string): ProcessStat {
  // The command name is in parentheses and may contain any character, so count from the last ")".
  const fields = text.slice(text.lastIndexOf(")") + 2).split(" ");
  const number = (at: number): number => Number(fields[at]);
  return {
    state: fields[0] ?? "",
    parent: number(1),
    session: number(3),
    cpuTicks: number(11) + number(12),
    nice: number(16),
    startTime: fields[19] ?? "",
  };
}

/**
 * Reads /proc/PID/stat.
 *
 * @param pid The process.
 * @returns The fields, or null if there is no such process.
 */
export function readProcessStat(pid: number): ProcessStat | null {
  try {
    return parseProcessStat(Deno.readTextFileSync(`/proc/${pid}/stat`));
  } catch {
    return null;
  }
}
