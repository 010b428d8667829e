import { delayToBeat } from "../../base/mod.ts";
import type { Body } from "./agent_state.ts";

/** The idle poll interval. Events wake the agent earlier. */
export const POLL_MS = 500;
/** The interval in mode off, where a primary must notice its isolation in time (R30). */
const OFF_POLL_MS = 200;
/** The interval while the primary's agent is stopped on purpose. */
const AWAY_POLL_MS = 250;
/** The interval while the primary may have failed, or an epoch begins. */
const ALARM_POLL_MS = 10;
/** How long fast polling lasts after the primary's agent is lost, and the interval afterwards. */
const ALARM_MS = 500;
const LATE_POLL_MS = 50;

/** The delay until the next observation. */
export function pollMs(body: Body): number {
  const { options, saved, view, watch } = body;
  const { phase, mode, members } = options.ports.state();
  if (phase.kind === "sealing" || phase.kind === "granted") {
    return ALARM_POLL_MS;
  }
  const server = view?.server;
  const isAlarmed = server?.kind === "standby" && saved.upstream !== null &&
    !server.refused && options.ports.isAgentLost(saved.upstream.id);
  const nowMs = options.clock.nowMs();
  watch.alarmSinceMs = isAlarmed ? watch.alarmSinceMs ?? nowMs : null;
  if (watch.alarmSinceMs === null) {
    const quietMs = mode === "off" ? OFF_POLL_MS : POLL_MS;
    const periodMs = Math.min(quietMs, options.electionTimeoutMs / 2);
    return delayToBeat(nowMs, periodMs);
  }
  if (members.get(saved.upstream?.id ?? 0)?.away) return AWAY_POLL_MS;
  // An agent may be gone for long while its PostgreSQL goes on.
  return nowMs - watch.alarmSinceMs < ALARM_MS ? ALARM_POLL_MS : LATE_POLL_MS;
}
