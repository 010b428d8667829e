import { delayToNextTick } from "../../base/mod.ts";
import type { Guard, GuardOptions } from "../instance/mod.ts";
import { isSealed, plannedStopOf } from "../policy/mod.ts";
import type { WithObserved } from "./latest_view.ts";
import type { WithReplay } from "./observe_standby.ts";
import type { AgentContext, AgentOptions } from "./ports.ts";
import { noteValue, type Since } from "./timing.ts";

/** The idle poll interval. Events wake the agent earlier. */
export const AGENT_POLL_MS = 500;
/** The interval in mode off, where a primary must notice its isolation in time (R30). */
const OFF_POLL_MS = 200;
/** The interval while the primary's agent is stopped on purpose. */
const AWAY_POLL_MS = 250;
/** The interval while the primary may have failed, or an epoch begins. */
const ALARM_POLL_MS = 10;
/** How long fast polling lasts after the primary's agent is lost, and the interval afterwards. */
const ALARM_MS = 500;
const LATE_POLL_MS = 50;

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

/** What the poll interval depends on. */
export interface WithPolling extends WithObserved, WithReplay {
  readonly polling: {
    /** Whether the upstream's agent is lost. */
    alarm: Since<boolean>;
  };
}

/** Creates `agent.polling`. */
export function createPollingPart(nowMs: number): WithPolling["polling"] {
  return { alarm: { value: false, sinceMs: nowMs } };
}

/** The delay until the next observation. */
export function pollIntervalMs(agent: WithPolling): number {
  const { options, durable: { saved }, observed: { view }, polling } = agent;
  const { phase, mode, members } = options.ports.state();
  if (agent.replay.isReading) return 0;
  if (phase.kind === "sealing" || phase.kind === "granted") {
    // The grant wakes a sealed member. Until then its observations would only take the processor from the others.
    const isDone = view !== null && view.server.kind !== "starting" &&
      isSealed(options.ports.state(), view);
    return isDone ? LATE_POLL_MS : ALARM_POLL_MS;
  }
  const stop = plannedStopOf(options.ports.state());
  if (stop?.members.includes(options.id)) return LATE_POLL_MS;
  const server = view?.server;
  const isCatchingUp = server?.kind === "standby"
    ? !server.streaming && !server.replayDone
    : server?.kind === "starting";
  if (isCatchingUp) return LATE_POLL_MS;
  const isAlarmed = server?.kind === "standby" && saved.upstream !== null &&
    !server.refused && options.ports.isAgentLost(saved.upstream.id);
  const nowMs = options.clock.nowMs();
  polling.alarm = noteValue(polling.alarm, isAlarmed, nowMs);
  if (!isAlarmed) {
    const quietMs = mode === "off" ? OFF_POLL_MS : AGENT_POLL_MS;
    const periodMs = Math.min(quietMs, options.electionTimeoutMs / 2);
    return delayToNextTick(nowMs, periodMs);
  }
  if (members.get(saved.upstream?.id ?? 0)?.away) return AWAY_POLL_MS;
  // An agent may be gone for long while its PostgreSQL goes on.
  return nowMs - polling.alarm.sinceMs < ALARM_MS
    ? ALARM_POLL_MS
    : LATE_POLL_MS;
}

/** The interval of the agent's timer, which runs whatever its loop waits for. */
export function heartbeatIntervalMs(
  { electionTimeoutMs }: AgentOptions,
): number {
  return electionTimeoutMs / 4;
}
