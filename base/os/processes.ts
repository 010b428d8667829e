/**
 * Inspects other processes through /proc, and signals them. Any process may exit at any moment, so a missing one is a
 * normal result and not an error.
 *
 * @module
 */
import { Buffer } from "node:buffer";
import { existsSync } from "node:fs";
import { nullIfSystemError } from "../errors.ts";
import { withLibc } from "./libc.ts";

const READLINK = { readlink: { parameters: ["buffer", "buffer", "u32"], result: "i32" } } as const;

/** Indexes of the fields of /proc/PID/stat that follow the command name. See proc(5). */
const STAT_FIELDS = { state: 0, ppid: 1, session: 3, utime: 11, stime: 12, nice: 16, starttime: 19 };
const NS_PER_MS = 1e6;

/** Lists the PIDs of all processes. */
export function listPids(): number[] {
  return [...Deno.readDirSync("/proc")].map(({ name }) => Number(name)).filter(Number.isInteger);
}

/** Returns a process's program and arguments, or its title; none if it has exited. */
export function readCommandLine(pid: number): string[] {
  return readKernelFile(`/proc/${pid}/cmdline`)?.split("\0") ?? [];
}

/** A process's working directory; null if it has exited, is a zombie, or belongs to another user. */
export function cwdOf(pid: number): string | null {
  // Most processes belong to other users, and an exception for each costs milliseconds in a failover.
  if (!existsSync(`/proc/${pid}/cwd`)) return null;
  try {
    return Deno.readLinkSync(`/proc/${pid}/cwd`);
  } catch (error) {
    return nullIfInaccessible(error);
  }
}

/** Lists the other processes with this working directory. It calls readlink(2) directly to avoid costly exceptions. */
export function pidsIn(directory: string): number[] {
  const expected = Buffer.from(directory);
  // One extra byte, so that a longer path is not truncated to a match.
  const actual = Buffer.alloc(expected.length + 1);

  return withLibc(READLINK, ({ readlink }) => {
    return listPids().filter((pid) => {
      if (pid === Deno.pid) return false;
      const length = readlink(Buffer.from(`/proc/${pid}/cwd\0`), actual, actual.length);
      // A failure returns -1, so a process that has exited or belongs to another user does not match.
      return length === expected.length && expected.compare(actual, 0, length) === 0;
    });
  });
}

/** Sends a signal; ignores a process that has exited. */
export function sendSignal(pid: number, name: Deno.Signal): void {
  try {
    Deno.kill(pid, name);
  } catch (error) {
    if (!(error instanceof Deno.errors.NotFound)) throw error;
  }
}

/** Fields of /proc/PID/stat. */
interface ProcessStat {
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

/** Parses /proc/PID/stat. */
export function parseProcessStat(text: string): ProcessStat {
  // The command name is in parentheses and may contain any character, so count from the last ")".
  const fields = text.slice(text.lastIndexOf(")") + 2).split(" ");
  return {
    state: fields[STAT_FIELDS.state] ?? "",
    parent: Number(fields[STAT_FIELDS.ppid]),
    session: Number(fields[STAT_FIELDS.session]),
    cpuTicks: Number(fields[STAT_FIELDS.utime]) + Number(fields[STAT_FIELDS.stime]),
    nice: Number(fields[STAT_FIELDS.nice]),
    startTime: fields[STAT_FIELDS.starttime] ?? "",
  };
}

/** Reads /proc/PID/stat; null if there is no such process. */
export function readProcessStat(pid: number): ProcessStat | null {
  const text = readKernelFile(`/proc/${pid}/stat`);
  return text === null ? null : parseProcessStat(text);
}

/** How long a process has waited in the run queue since its start; 0 if unknown. */
export function readCpuWaitMs(pid: number): number {
  const [, waitNs = "0"] = readKernelFile(`/proc/${pid}/schedstat`)?.split(" ") ?? [];
  return Number(waitNs) / NS_PER_MS;
}

/** Reads a file in /proc or /sys; null if it is missing or unreadable, or its process exits during the read. */
export function readKernelFile(path: string): string | null {
  try {
    return Deno.readTextFileSync(path);
  } catch (error) {
    return nullIfInaccessible(error);
  }
}

/** Handles a failed access to /proc or /sys. Deno itself denies it to a program that runs without --allow-all. */
export function nullIfInaccessible(error: unknown): null {
  if (error instanceof Deno.errors.NotCapable || error instanceof Deno.errors.NotFound) return null;
  return nullIfSystemError(error);
}
