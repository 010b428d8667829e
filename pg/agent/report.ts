import type { ClusterState } from "../cluster/mod.ts";
import { type LocalView, reportOf } from "../policy/mod.ts";
import type { AgentState } from "./agent_state.ts";
import { latenessAt } from "./lateness.ts";
import { AGENT_POLL_MS } from "./poll_interval.ts";

/** Lateness of at least this much is logged. */
const STARVED_MS = 400;

/** Sends this member's report to all members. */
export function broadcastReport(
  agent: AgentState,
  state: ClusterState,
  view: LocalView,
): void {
  agent.sequence += 1;
  const lateMs = noteLateness(agent);
  const { boot, sequence, copy } = agent;
  const { lsn } = agent.observations.oldestLog;
  const { inForce, login } = agent.lettingIn;
  const report = {
    ...reportOf(state, view),
    ...copy === null ? {} : { copy },
    ...lsn === null ? {} : { oldestLsn: lsn },
    ...lateMs === 0 ? {} : { lateMs },
    ...inForce && { hbaVersion: inForce.version },
    ...login.kind === "full" && { isFull: true },
    boot,
    sequence,
  };
  agent.options.ports.broadcast(report);
}

function noteLateness(agent: AgentState): number {
  const { clock, electionTimeoutMs, log } = agent.options;
  const { worstMs } = agent.lateness;
  agent.lateness = latenessAt(agent.lateness, {
    nowMs: clock.nowMs(),
    dueAfterMs: AGENT_POLL_MS,
    stopMs: electionTimeoutMs,
  });
  const lateMs = Math.round(agent.lateness.worstMs);
  if (lateMs >= STARVED_MS && worstMs < STARVED_MS) {
    log(
      "warning",
      `This node runs ${lateMs} ms late: its machine has too little processor time. The others wait that much longer before they take it for dead`,
    );
  }
  return lateMs;
}
