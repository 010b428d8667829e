import { dropCarrier } from "./cancels.ts";
import { failConnect, leadWaiting, refuse, refuseLate } from "./connecting.ts";
import {
  cutSession,
  type End,
  endSession,
  leaveLogin,
  type Loop,
  type Session,
} from "./state.ts";

/** Enforces all timeouts and retries the waiting sessions. */
export function sweep(loop: Loop): void {
  loop.isCalm = loop.carriers.size === 0;
  for (const session of [...loop.sessions]) sweepSession(loop, session);
  for (const carrier of [...loop.carriers]) {
    if (carrier.deadlineMs <= loop.nowMs) dropCarrier(loop, carrier);
  }
  leadWaiting(loop);
}

function sweepSession(loop: Loop, session: Session): void {
  const { nowMs, settings } = loop;
  if (session.stage === "open") {
    if (session.deadlineMs <= nowMs) leaveLogin(loop, session);
    if (isStalled(loop, session)) cutSession(loop, session, "stalled");
    else if (
      settings.idleTimeoutMs > 0 &&
      nowMs - session.movedMs >= settings.idleTimeoutMs
    ) cutSession(loop, session, "idle");
    return;
  }
  loop.isCalm = false;
  if (session.deadlineMs > nowMs) return;
  switch (session.stage) {
    case "opening":
      // A client that sent nothing is taken for a load balancer's health check and gets no error.
      if (session.held.length > 0) {
        return refuse(loop, session, "startup_timeout");
      }
      loop.counters.refused.startup_timeout += 1;
      return endSession(loop, session);
    case "waiting":
      return refuseLate(loop, session);
    case "connecting":
      return failConnect(loop, session);
    default:
      return endSession(loop, session);
  }
}

function isStalled(loop: Loop, { client, server }: Session): boolean {
  const { stallTimeoutMs } = loop.settings;
  if (stallTimeoutMs === 0) return false;
  const isStuck = (end: End): boolean =>
    end.pending !== null && loop.nowMs - end.tookMs >= stallTimeoutMs;
  return isStuck(client) || (server !== null && isStuck(server));
}
