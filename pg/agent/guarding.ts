import type { Body } from "./agent_state.ts";

/**
 * Starts a guard that stops PostgreSQL if the agent dies and is not replaced in time (R8). In mode `off` failover
 * relies on time alone, so the grace period is shorter (R30).
 */
export async function holdGuard(body: Body): Promise<void> {
  const { instance, agentGraceMs, electionTimeoutMs, ports } = body.options;
  const graceMs = ports.state().mode === "off"
    ? Math.min(agentGraceMs, electionTimeoutMs)
    : agentGraceMs;
  if (body.guard?.graceMs === graceMs) return;
  // Start the new guard before releasing the old one.
  const former = body.guard;
  body.guard = { graceMs, ...await instance.startGuard({ graceMs }) };
  await former?.release();
}

/** Lets the guard go; PostgreSQL stays as it is. */
export async function releaseGuard(body: Body): Promise<void> {
  const { guard } = body;
  body.guard = null;
  await guard?.release();
}
