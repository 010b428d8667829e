import type { Watch } from "./agent_state.ts";

/** An observation of the walreceiver's activity. */
export interface Sign {
  /** A value that changes with every message. */
  readonly heard: string;
  /** How long ago the last message came, by the server's clock, which may jump. */
  readonly agoMs: number;
}

/**
 * Records when the upstream last sent a message. PostgreSQL's clock may jump, so the time is clamped to the interval
 * since the last observation.
 *
 * @param watch The record to update.
 * @param sign The observation; null without a walreceiver.
 * @param nowMs The time on this node's own clock.
 * @returns Whether a message arrived since the last observation.
 */
export function noteHeard(
  watch: Pick<Watch, "heard" | "heardAtMs" | "listenedAtMs">,
  sign: Sign | null,
  nowMs: number,
): boolean {
  const { listenedAtMs } = watch;
  watch.listenedAtMs = nowMs;
  if (sign === null || sign.heard === watch.heard) return false;
  watch.heard = sign.heard;
  watch.heardAtMs = Math.min(nowMs, Math.max(listenedAtMs, nowMs - sign.agoMs));
  return true;
}
