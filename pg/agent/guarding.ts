import type { AgentState } from "./agent_state.ts";

/**
 * Starts a guard that stops PostgreSQL if the agent dies and is not replaced in time (R8). In mode `off` failover
 * relies on time alone, so the grace period is shorter (R30).
 */
export async function holdGuard(agent: AgentState): Promise<void> {
  const { instance, agentGraceMs, electionTimeoutMs, ports } = agent.options;
  const graceMs = ports.state().mode === "off"
    ? Math.min(agentGraceMs, electionTimeoutMs)
    : agentGraceMs;
  if (agent.guard?.graceMs === graceMs) return;
  // Start the new guard before releasing the old one.
  const former = agent.guard;
  agent.guard = { graceMs, ...await instance.startGuard({ graceMs }) };
  await former?.release();
}

/** Lets the guard go; PostgreSQL stays as it is. */
export async function releaseGuard(agent: AgentState): Promise<void> {
  const { guard } = agent;
  agent.guard = null;
  await guard?.release();
}
