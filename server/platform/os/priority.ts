/**
 * Raises the node's scheduling priority, so that a busy PostgreSQL cannot delay heartbeats or a failover.
 *
 * @module
 */
import { messageOf, normalNice, readProcessStat, setNice } from "../../../base/mod.ts";
import { logger } from "../observe/logger.ts";

const LOG = logger("node");

/**
 * Raises the scheduling priority of all threads of this process. Failover must not queue behind PostgreSQL's backends:
 * hundreds of them wake at once when the postmaster dies.
 *
 * @param nice The value as in nice(1); 0 changes nothing.
 */
export function raisePriority(nice: number): void {
  if (nice === 0) return;
  const failure = setNice(nice);
  if (failure !== null) {
    // In a CPU cgroup of its own, PostgreSQL runs with a higher nice value instead, which needs no privilege.
    const lowersPostgres = normalNice() > 0;
    if (lowersPostgres) {
      return LOG.info("priority_not_raised", "Could not raise scheduling priority, lowering PostgreSQL's instead");
    }
    return LOG.info("priority_not_raised", "Could not raise scheduling priority", {
      reason: failure,
      hint: "Add the capability CAP_SYS_NICE, or set nice = 0 in [node].",
    });
  }

  // On Linux, each thread has its own nice value. Failures are ignored: the call above has shown that the change is
  // permitted, and a thread may have exited since it was listed.
  for (const { name } of Deno.readDirSync("/proc/self/task")) setNice(nice, Number(name));
  raiseAutogroup(nice);
}

/**
 * With autogroup scheduling the kernel shares CPU between sessions, and each PostgreSQL backend is its own session.
 * Raise ours only if this process leads it, as a service does: a terminal's session has other processes.
 */
function raiseAutogroup(nice: number): void {
  if (readProcessStat(Deno.pid)?.session !== Deno.pid) return;
  try {
    Deno.writeTextFileSync("/proc/self/autogroup", String(nice));
  } catch (error) {
    // Best effort: the kernel may lack autogroup scheduling, or refuse the change.
    LOG.debug("Could not raise pgraft's CPU priority in /proc/self/autogroup", { reason: messageOf(error) });
  }
}
