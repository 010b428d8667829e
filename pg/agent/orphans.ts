import { hasData, type LocalView } from "../policy/mod.ts";
import type { Body } from "./agent_state.ts";

/**
 * Wakes the agent when a postmaster exits. Orphaned backends are killed at once: hundreds of them exiting by
 * themselves would delay everything else.
 */
export function hearEnd(body: Body, pid: number): void {
  const { watch, waker, options: { instance } } = body;
  if (watch.heardPid === pid) return;
  watch.heardPid = pid;
  // Not awaited: the postmaster may outlive this agent.
  void instance.untilEnded(pid).then(async (isHeard) => {
    if (!isHeard) return;
    // During a step, the processes may be ones that the agent has just started.
    if (waker.isNapping() && body.view) {
      // The agent's loop will hit and log the same error.
      await endOrphans(body, body.view).catch(() => {});
    }
    waker.poke();
  });
}

/**
 * Kills the children of a dead postmaster (R23), in any phase and even during a pause. Only acts on this cluster's
 * data.
 */
export async function endOrphans(body: Body, view: LocalView): Promise<void> {
  const { instance, ports } = body.options;
  if (body.job !== null || !hasData(ports.state(), view)) return;
  await instance.endOrphans();
}
