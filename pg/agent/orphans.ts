import { hasData, type LocalView } from "../policy/mod.ts";
import type { WithJobs } from "./job_runner.ts";

/** The postmaster whose exit wakes the agent. */
export interface WithPostmaster extends WithJobs {
  readonly postmaster: {
    watchedPid: number;
  };
}

/** Creates `agent.postmaster`. */
export function createPostmasterPart(): WithPostmaster["postmaster"] {
  return { watchedPid: 0 };
}

/**
 * Wakes the agent when a postmaster exits. Orphaned backends are killed at once: hundreds of them exiting by
 * themselves would delay everything else.
 */
export function watchPostmasterExit(agent: WithPostmaster, pid: number): void {
  const { postmaster, waker, options: { instance } } = agent;
  if (postmaster.watchedPid === pid) return;
  postmaster.watchedPid = pid;
  // Not awaited: the postmaster may outlive this agent.
  void instance.waitForPostmasterExit(pid).then(async (hasExited) => {
    if (!hasExited) return;
    // During a step, the processes may be ones that the agent has just started.
    if (waker.isSleeping() && agent.observed.view) {
      // The agent's loop will hit and log the same error.
      await cleanUpOrphans(agent, agent.observed.view).catch(() => {});
    }
    waker.wake();
  });
}

/**
 * Kills the children of a dead postmaster (R23), in any phase and even during a pause. Only acts on this cluster's
 * data.
 */
export async function cleanUpOrphans(
  agent: WithPostmaster,
  view: LocalView,
): Promise<void> {
  const { instance, ports } = agent.options;
  if (agent.jobs.running !== null || !hasData(ports.state(), view)) return;
  await instance.endOrphans();
}
