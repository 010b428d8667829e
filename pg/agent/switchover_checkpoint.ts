import { messageOf } from "../../base/mod.ts";
import type { AgentState } from "./agent_state.ts";

/** How long a checkpoint before a switchover may take. */
const CHECKPOINT_TIMEOUT_MS = 120_000;

/**
 * Runs the checkpoint before a switchover (R32) in the background. Meanwhile the loop may have to apply a sync rule
 * or fence the primary (R6, R28, R30).
 *
 * @param agent The agent of the primary.
 * @param handover Which switchover.
 */
export function beginCheckpoint(agent: AgentState, handover: number): void {
  agent.checkpointingFor = handover;
  agent.checkpointEnded = checkpoint(agent, handover)
    .catch((error) => giveUp(agent, handover, messageOf(error)))
    .catch((error) => agent.options.log("warning", messageOf(error)))
    .finally(() => {
      agent.checkpointingFor = 0;
      agent.waker.wake();
    });
}

async function checkpoint(agent: AgentState, handover: number): Promise<void> {
  const timeoutMs = CHECKPOINT_TIMEOUT_MS;
  await agent.options.instance.checkpoint({ timeoutMs });
  agent.checkpointed = handover;
}

/** A switchover whose checkpoint fails is given up while the primary still serves. */
async function giveUp(
  { options: { ports, log }, saved: { epoch } }: AgentState,
  handover: number,
  why: string,
): Promise<void> {
  log("warning", `The switchover is given up: ${why}`);
  await ports.propose({ type: "drop_handover", epoch, number: handover });
}
