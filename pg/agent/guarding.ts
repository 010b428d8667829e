import type { Guard } from "../instance/mod.ts";
import type { AgentContext } from "./agent_context.ts";

/** The running guard. */
export interface WithGuard extends AgentContext {
  readonly guard: {
    process: (Guard & { readonly graceMs: number }) | null;
  };
}

/** Creates `agent.guard`. */
export function createGuardPart(): WithGuard["guard"] {
  return { process: null };
}

/**
 * Starts a guard that stops PostgreSQL if the agent dies and is not replaced in time (R8). In mode `off` failover
 * relies on time alone, so the grace period is shorter (R30).
 */
export async function holdGuard(agent: WithGuard): Promise<void> {
  const { instance, agentGraceMs, electionTimeoutMs, ports } = agent.options;
  const graceMs = ports.state().mode === "off"
    ? Math.min(agentGraceMs, electionTimeoutMs)
    : agentGraceMs;
  if (agent.guard.process?.graceMs === graceMs) return;
  // Start the new guard before releasing the old one.
  const former = agent.guard.process;
  agent.guard.process = { graceMs, ...await instance.startGuard({ graceMs }) };
  await former?.release();
}

/** Lets the guard go; PostgreSQL stays as it is. */
export async function releaseGuard(agent: WithGuard): Promise<void> {
  const guard = agent.guard.process;
  agent.guard.process = null;
  await guard?.release();
}
