import {
  connectTo,
  type HostPort,
  pause,
  withDeadline,
} from "../../base/mod.ts";
import type { AgentState } from "./agent_state.ts";
import { expireView } from "./latest_view.ts";
import { heartbeatIntervalMs } from "./poll_interval.ts";
import { noteLateness, repeatOverdueReport } from "./report.ts";
import { recordSignOfLife } from "./upstream_activity.ts";

/** A report is overdue after this part of an election timeout. One tick later it is still in time. */
const OVERDUE = 0.55;

/** Runs the agent's timer. It waits neither for PostgreSQL nor for the disk. */
export async function beatUntilStopped(agent: AgentState): Promise<void> {
  const { options, stopping: { signal } } = agent;
  let isPinging = false;
  while (!signal.aborted) {
    const intervalMs = heartbeatIntervalMs(options);
    await pause(options.clock, intervalMs, signal);
    if (signal.aborted) return;
    const overdueMs = OVERDUE * options.electionTimeoutMs;
    noteLateness(agent, intervalMs);
    repeatOverdueReport(agent, overdueMs);
    if (agent.guard.expectsHeartbeats) agent.guard.process?.beat();
    if (isPinging) continue;
    isPinging = true;
    agent.tasks.own(
      pingUnattendedUpstream(agent, overdueMs).finally(() => isPinging = false),
    );
  }
}

/**
 * An idle primary without its agent sends nothing for seconds. If its postmaster answers, that counts as a message on
 * the stream, so that a dead agent is not taken for a dead primary (R7).
 */
async function pingUnattendedUpstream(
  agent: AgentState,
  overdueMs: number,
): Promise<void> {
  const { observed: { view }, options, stopping } = agent;
  const { ports, clock, electionTimeoutMs } = options;
  const { upstream } = agent.durable.saved;
  const member = ports.state().members.get(upstream?.id ?? 0);
  if (view?.server.kind !== "standby" || !view.server.streaming) return;
  if (!member || ports.silentMsOf(member.id) < overdueMs) return;
  const sentAtMs = clock.nowMs();
  const isAnswered = await withDeadline(
    clock,
    electionTimeoutMs,
    stopping.signal,
    (signal) => ping(member, signal),
  ).catch(() => false);
  if (!isAnswered || agent.durable.saved.upstream !== upstream) return;
  recordSignOfLife(agent, sentAtMs);
  expireView(agent);
  agent.waker.wake();
}

/** The kernel accepts a connection even for a frozen postmaster. Only a live one closes it, and logs nothing. */
async function ping(address: HostPort, signal: AbortSignal): Promise<boolean> {
  const connection = await connectTo(address, signal);
  await connection.closeWrite().catch(() => {});
  await connection.readable.pipeTo(new WritableStream(), { signal });
  return true;
}
