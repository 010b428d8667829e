import type { Guard, GuardOptions } from "../instance/mod.ts";
import type { AgentContext } from "./agent_context.ts";
import { heartbeatIntervalMs } from "./poll_interval.ts";

/** The running guard. */
export interface WithGuard extends AgentContext {
  readonly guard: {
    process: Guard | null;
    /** What was last asked for; null before the first time. */
    wanted: string | null;
    expectsHeartbeats: boolean;
  };
}

/** Creates `agent.guard`. */
export function createGuardPart(): WithGuard["guard"] {
  return { process: null, wanted: null, expectsHeartbeats: false };
}

/**
 * Starts a guard that stops PostgreSQL if the agent dies and is not replaced in time (R8). In mode `off` failover
 * relies on time alone, so the grace period is shorter, and an agent that hangs counts as dead (R30).
 */
export async function holdGuard(agent: WithGuard): Promise<void> {
  const { guard, options } = agent;
  const { instance, agentGraceMs, electionTimeoutMs, ports } = options;
  const { mode, members } = ports.state();
  const isAlone = members.size === 1;
  const how: GuardOptions = mode === "off" && !isAlone
    ? {
      graceMs: Math.min(agentGraceMs, electionTimeoutMs),
      heartbeatMs: heartbeatIntervalMs(options),
    }
    : { graceMs: agentGraceMs };
  const wanted = JSON.stringify({ ...how, isAlone });
  if (guard.wanted === wanted) return;
  // Start the new guard before releasing the old one.
  const former = guard.process;
  guard.process = await instance.startGuard(how);
  guard.expectsHeartbeats = how.heartbeatMs !== undefined;
  await former?.release();
  // No other member could be granted (R39). The guard was started only to dismiss that of an earlier agent.
  if (isAlone) await releaseGuard(agent);
  guard.wanted = wanted;
}

/** Lets the guard go; PostgreSQL stays as it is. */
export async function releaseGuard({ guard }: WithGuard): Promise<void> {
  const { process } = guard;
  Object.assign(guard, createGuardPart());
  await process?.release();
}
