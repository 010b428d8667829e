import { cwdOf, sendSignal } from "../../base/mod.ts";
import { pidsIn } from "./processes.ts";

/**
 * Tracks the processes whose working directory is the data directory (R23). Scanning /proc is expensive, so it is
 * repeated only when all known ones have exited.
 */
export interface DataDirProcesses {
  /** Whether any such process exists. */
  isAny(): boolean;
  /** Kills those not yet killed. Returns whether any remain. */
  kill(): boolean;
}

/** Creates the tracker for a data directory. */
export function createDataDirProcesses(dataDir: string): DataDirProcesses {
  let seen: number[] = [];
  let areKilled = false;

  function lookAtAll(): void {
    seen = pidsIn(dataDir);
    areKilled = false;
  }

  function isAny(): boolean {
    for (let last = seen.at(-1); last !== undefined; last = seen.at(-1)) {
      if (cwdOf(last) === dataDir) return true;
      seen.pop();
    }
    lookAtAll();
    return seen.length > 0;
  }

  function kill(): boolean {
    if (!areKilled) {
      lookAtAll();
      for (const pid of seen) sendSignal(pid, "SIGKILL");
      areKilled = true;
    }
    return isAny();
  }

  return { isAny, kill };
}
