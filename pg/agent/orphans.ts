import { hasData, type LocalView } from "../policy/mod.ts";
import type { AgentState } from "./agent_state.ts";

/**
 * Wakes the agent when a postmaster exits. Orphaned backends are killed at once: hundreds of them exiting by
 * themselves would delay everything else.
 */
export function watchPostmasterExit(agent: AgentState, pid: number): void {
  const { observations, waker, options: { instance } } = agent;
  if (observations.heardPid === pid) return;
  observations.heardPid = pid;
  // Not awaited: the postmaster may outlive this agent.
  void instance.waitForPostmasterExit(pid).then(async (isHeard) => {
    if (!isHeard) return;
    // During a step, the processes may be ones that the agent has just started.
    if (waker.isSleeping() && agent.view) {
      // The agent's loop will hit and log the same error.
      await cleanUpOrphans(agent, agent.view).catch(() => {});
    }
    waker.wake();
  });
}

/**
 * Kills the children of a dead postmaster (R23), in any phase and even during a pause. Only acts on this cluster's
 * data.
 */
export async function cleanUpOrphans(
  agent: AgentState,
  view: LocalView,
): Promise<void> {
  const { instance, ports } = agent.options;
  if (agent.job !== null || !hasData(ports.state(), view)) return;
  await instance.endOrphans();
}
