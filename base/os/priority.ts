/**
 * CPU scheduling priority. Raft's thread must meet its deadlines on a busy host, or it causes needless elections. So it
 * runs at a higher priority than other threads and child processes. On Linux, each thread has its own nice value.
 *
 * @module
 */
import { getPriority, setPriority } from "node:os";
import { messageOf } from "../errors.ts";
import { readCpuGroup } from "./cgroup.ts";

/** The default nice value. */
const NORMAL_NICE = 0;
const LOWEST_NICE = 19;

/**
 * Sets the nice value of one thread. Threads that it starts later inherit the value.
 *
 * @param nice From -20 (highest priority) to 19 (lowest).
 * @param threadId The thread; 0 for the calling thread.
 * @returns The error message, or null on success.
 */
export function setNice(nice: number, threadId = 0): string | null {
  try {
    setPriority(threadId, nice);
    return null;
  } catch (error) {
    return messageOf(error);
  }
}

/** Resets the calling thread to normal priority if its priority was raised. */
export function resetPriority(): void {
  if (getPriority(0) < NORMAL_NICE) setNice(NORMAL_NICE);
}

/**
 * The nice value for work that must not delay the calling thread. If that thread was not allowed to raise its priority,
 * the other work lowers its own instead. That is done only in a separate CPU cgroup, where it does not lose CPU time to
 * unrelated programs.
 */
export function normalNice(): number {
  const isRaised = getPriority(0) < NORMAL_NICE;
  return !isRaised && readCpuGroup() !== null ? LOWEST_NICE : NORMAL_NICE;
}
