import { messageOf, pause, pollUntil, withTimeout } from "../../base/mod.ts";
import {
  currentPrimary,
  newestEpoch,
  requiredStandbyCount,
} from "../cluster/mod.ts";
import { isEligible } from "../policy/mod.ts";
import type { AgentState } from "./agent_state.ts";
import { reportAgentStopped } from "./registering.ts";
import { stopServer } from "./stop_server.ts";

/** How long a shutdown waits for its announcement, and then for the new primary. */
const LEAVE_TIMEOUT_MS = 1500;
/** How long a switchover may be prepared. A container gets ten seconds for all of its stop. */
const PREPARE_TIMEOUT_MS = 6000;
/** When all nodes are stopped at once, the reports that say so arrive within this time. */
const OTHERS_STOP_MS = 150;

/** The poll interval of that wait. */
const LEAVE_POLL_MS = 10;
/** The interval between checks that a removed node's PostgreSQL is still stopped. */
const REMOVED_POLL_MS = 1000;

/**
 * If the primary keeps running, announces that so that no failover starts (R8). Otherwise switches over first.
 */
export async function announceShutdown(
  agent: AgentState,
  onStop: "keep" | "stop",
): Promise<void> {
  if (agent.observed.view?.server.kind !== "primary") return;
  const leaving = onStop === "keep"
    ? reportAgentStopped(agent, true)
    : handOver(agent);
  const bounded = leaving.catch((error) => {
    agent.options.log(
      "info",
      `Could not announce the shutdown: ${messageOf(error)}`,
    );
  });
  await withTimeout(bounded, {
    clock: agent.options.clock,
    timeoutMs: LEAVE_TIMEOUT_MS + (onStop === "keep" ? 0 : PREPARE_TIMEOUT_MS),
  });
}

/** Whether a standby that stays could take over, and enough others stay to confirm its commits. */
function hasSuccessor({ options: { ports } }: AgentState): boolean {
  const state = ports.state();
  const staying = [...state.members.values()].filter(({ id }) => {
    const report = ports.reportOf(id);
    return report?.role === "standby" && !report.isStopping;
  });
  const mayDegrade = state.mode === "quorum" && state.members.size === 2;
  return staying.some(isEligible) &&
    (mayDegrade || staying.length > requiredStandbyCount(state));
}

async function handOver(agent: AgentState): Promise<void> {
  const { ports, id, clock } = agent.options;
  if (!hasSuccessor(agent)) return;
  await pause(clock, OTHERS_STOP_MS);
  const { phase } = ports.state();
  if (phase.kind !== "open" || currentPrimary(ports.state())?.id !== id) return;
  if (!hasSuccessor(agent)) return;
  const { epoch } = phase;
  const until = (timeoutMs: number, holds: () => boolean): Promise<unknown> =>
    pollUntil(() => holds() || null, {
      clock,
      timeoutMs,
      everyMs: LEAVE_POLL_MS,
    });
  const isOver = (): boolean => newestEpoch(ports.state()) > epoch;
  await ports.propose({ type: "handover", epoch, target: null });
  await until(PREPARE_TIMEOUT_MS, () => isOver() || !hasSuccessor(agent));
  if (!isOver() && !hasSuccessor(agent)) {
    const number = ports.state().lastHandover;
    return void await ports.propose({ type: "drop_handover", epoch, number });
  }
  // The node stops in any case, so a slow checkpoint or target can't delay the switchover any longer.
  if (!isOver()) {
    await ports.propose({
      type: "attempt",
      epoch: epoch + 1,
      expected: { kind: "open", epoch },
      attempt: { kind: "planned", target: null },
      reason: "switchover",
      detail: `Node ${id} is being stopped`,
      lostAtMs: ports.wallMs(),
      atMs: ports.wallMs(),
    });
  }
  await until(LEAVE_TIMEOUT_MS, () => ports.state().phase.kind === "open");
}

/**
 * Stops PostgreSQL on a removed node, where clients would read stale data. The data is kept.
 */
export async function stopRemovedServer(agent: AgentState): Promise<void> {
  const { instance } = agent.options;
  if (await instance.isOccupied()) {
    await stopServer(agent, "fast", "This node was removed from the cluster");
  }
  await agent.waker.sleep(REMOVED_POLL_MS);
}
