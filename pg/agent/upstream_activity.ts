import type { LocalObservations } from "./agent_state.ts";

/** An observation of the walreceiver's activity. */
export interface UpstreamActivity {
  /** A value that changes with every message. */
  readonly heard: string;
  /** How long ago the last message came, by the server's clock, which may jump. */
  readonly agoMs: number;
}

/**
 * Records when the upstream last sent a message. PostgreSQL's clock may jump, so the time is clamped to the interval
 * since the last observation.
 *
 * @param observations The record to update.
 * @param sign The observation; null without a walreceiver.
 * @param nowMs The time on this node's own clock.
 * @returns Whether a message arrived since the last observation.
 */
export function recordUpstreamActivity(
  observations: Pick<LocalObservations, "heard" | "heardAtMs" | "listenedAtMs">,
  sign: UpstreamActivity | null,
  nowMs: number,
): boolean {
  const { listenedAtMs } = observations;
  observations.listenedAtMs = nowMs;
  if (sign === null || sign.heard === observations.heard) return false;
  observations.heard = sign.heard;
  observations.heardAtMs = Math.min(
    nowMs,
    Math.max(listenedAtMs, nowMs - sign.agoMs),
  );
  return true;
}
